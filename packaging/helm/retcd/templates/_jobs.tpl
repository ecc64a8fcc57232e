{{/* Pods that run etcdctl as root. The image has no shell, so each command is a container, and each can be repeated. */}}

{{- define "retcd.applyUsers" -}}
name: apply-users
args: [auth, apply, --prune-holders-of={{ include "retcd.markerRole" . }}, /etc/retcd/users/users.json]
{{- end }}

{{- define "retcd.jobPodMetadata" -}}
labels: {{- include "retcd.merged" (list . (include "retcd.jobSelector" . | fromYaml) .Values.jobs.podLabels .Values.commonLabels) | nindent 2 }}
annotations: {{- include "retcd.merged" (list . .Values.jobs.podAnnotations) | nindent 2 }}
{{- end }}

{{- define "retcd.jobPodBasics" -}}
{{ include "retcd.podBasics" . }}
restartPolicy: Never
automountServiceAccountToken: false
{{- with (include "retcd.affinity" . | fromYaml).nodeAffinity }}
affinity:
  nodeAffinity: {{- toYaml . | nindent 4 }}
{{- end }}
{{- end }}

{{- define "retcd.jobResources" -}}
{{- .Values.jobs.resources | default (dict "requests" (dict "cpu" "50m" "memory" "64Mi")) | toJson -}}
{{- end }}

{{/* The first container of each pod. etcd's tools would run some of the commands, and report success for others that they do not have. */}}
{{- define "retcd.checkImage" -}}
name: image-must-be-retcd
{{ include "retcd.containerBasics" . }}
command: [etcd]
args: [{{ include "retcd.ownFlag" . }}, --version]
resources: {{ include "retcd.jobResources" . }}
{{- end }}

{{/* The spec of a Job, with the arguments of "retcd.etcdctlPod". */}}
{{- define "retcd.etcdctlJob" -}}
backoffLimit: 6
template:
  metadata: {{- include "retcd.jobPodMetadata" .root | nindent 4 }}
  spec: {{- include "retcd.etcdctlPod" . | nindent 4 }}
{{- end }}

{{/*
(dict "root" $ "commands" LIST): the spec of a pod that runs the commands in order. Each has `name`, `args` and perhaps `envFrom`.
With "needsUsers" it mounts users and passwords, and with "needsUnmarkedUsers" also that record.
With "isEarly" it starts although the release's Secrets do not exist yet.
*/}}
{{- define "retcd.etcdctlPod" -}}
{{- $root := .root }}{{ $isEarly := .isEarly | default false -}}
{{- $users := include "retcd.users" $root | fromYamlArray -}}
{{- $hasTls := $root.Values.auth.client.secureTransport -}}
{{ include "retcd.jobPodBasics" $root }}
{{- range $kind, $commands := dict "initContainers" (initial .commands) "containers" (list (last .commands)) }}
{{ $kind }}:
  {{- if eq $kind "initContainers" }}
  - {{- include "retcd.checkImage" $root | nindent 4 }}
  {{- end }}
  {{- range $commands }}
  - name: {{ .name }}
    {{- include "retcd.containerBasics" $root | nindent 4 }}
    command: [etcdctl]
    args: {{ toJson .args }}
    {{- with .envFrom }}
    envFrom: {{ toJson . }}
    {{- end }}
    env:
      - {name: ETCDCTL_ENDPOINTS, value: {{ include "retcd.urls" (list $root "client" (until (int $root.Values.replicaCount))) | quote }}}
      {{- /* It waits for members that are still starting. */}}
      - {name: ETCDCTL_DIAL_TIMEOUT, value: 60s}
      - {name: ETCDCTL_COMMAND_TIMEOUT, value: 60s}
      {{- range $name, $value := include "retcd.etcdctlTls" $root | fromYaml }}
      - {name: {{ $name }}, value: {{ $value }}}
      {{- end }}
      {{- if include "retcd.hasAuth" $root }}
      - {name: ETCDCTL_USER, value: root}
      - name: ETCDCTL_PASSWORD
        valueFrom:
          secretKeyRef: {name: {{ quote (first $users).secret }}, key: {{ quote (first $users).key }}, optional: {{ $isEarly }}}
      {{- end }}
    resources: {{ include "retcd.jobResources" $root }}
    {{- if or $hasTls $.needsUsers }}
    volumeMounts:
      {{- if $hasTls }}
      - {name: client, mountPath: /etc/retcd/client, readOnly: true}
      {{- end }}
      {{- if $.needsUsers }}
      - {name: users, mountPath: /etc/retcd/users, readOnly: true}
      {{- end }}
      {{- if $.needsUnmarkedUsers }}
      - {name: unmarked-users, mountPath: /etc/retcd/unmarked-users, readOnly: true}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if or $hasTls .needsUsers }}
volumes:
  {{- if $hasTls }}
  - name: client
    secret:
      {{- include "retcd.tlsSecret" (list $root "client") | nindent 6 }}
      optional: {{ $isEarly }}
  {{- end }}
  {{- if .needsUsers }}
  - name: users
    {{- include "retcd.usersVolume" $root | nindent 4 }}
  {{- end }}
  {{- if .needsUnmarkedUsers }}
  - {name: unmarked-users, configMap: {name: {{ include "retcd.fullname" $root }}-unmarked-users}}
  {{- end }}
{{- end }}
{{- end }}

{{/* (list EVENTS WEIGHT): the annotations of a hook that replaces an object of its name, and is deleted when it has succeeded. */}}
{{- define "retcd.hook" -}}
helm.sh/hook: {{ first . }}
helm.sh/hook-weight: {{ last . | quote }}
helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}
