{{/* What the pods of members and of Jobs share. */}}

{{/* (list $ CONTEXT): a security context of the values. */}}
{{- define "retcd.securityContext" -}}
{{- $root := first . }}{{ $context := omit (last .) "enabled" -}}
{{- $adapt := $root.Values.global.compatibility.openshift.adaptSecurityContext -}}
{{- if or (eq $adapt "force") (and (eq $adapt "auto") ($root.Capabilities.APIVersions.Has "security.openshift.io/v1")) -}}
{{- $context = omit $context "runAsUser" "runAsGroup" "fsGroup" -}}
{{- end -}}
{{- (last .).enabled | ternary $context dict | toYaml -}}
{{- end }}

{{- define "retcd.podBasics" -}}
{{- /* The variables of a Service named etcd would begin with ETCD_. */ -}}
enableServiceLinks: false
securityContext: {{- include "retcd.securityContext" (list . .Values.podSecurityContext) | nindent 2 }}
{{- with concat .Values.global.imagePullSecrets .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ if kindIs "string" . }}{{ quote . }}{{ else }}{{ quote .name }}{{ end }}
  {{- end }}
{{- end }}
{{- range $key := list "nodeSelector" "tolerations" "priorityClassName" "schedulerName" "runtimeClassName" "hostAliases" }}
{{- with get $.Values $key }}
{{ $key }}: {{- include "retcd.render" (list $ .) | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}

{{- define "retcd.containerBasics" -}}
{{- $image := .Values.image -}}
{{- $name := list (.Values.global.imageRegistry | default $image.registry) $image.repository | compact | join "/" -}}
{{- /* The chart of a release is pinned to its image. The pin is no value, so that a tag overrides it and --reuse-values does not keep it. */ -}}
{{- $digest := $image.digest | default (empty $image.tag | ternary (index .Chart.Annotations "image-digest") "") -}}
image: "{{ $name }}{{ if $digest }}@{{ $digest }}{{ else }}:{{ $image.tag | default .Chart.AppVersion }}{{ end }}"
imagePullPolicy: {{ $image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext: {{- include "retcd.securityContext" (list . .Values.containerSecurityContext) | nindent 2 }}
{{- end }}

{{/*
A flag that changes nothing, and that only retcd has. With it etcd exits at once. Otherwise etcd would ignore the variables that it does
not know, and each pod would start a cluster of its own.
*/}}
{{- define "retcd.ownFlag" -}}
--arbiter=false
{{- end }}

{{- define "retcd.memberResources" -}}
{{- .Values.resources | default (dict "requests" (dict "cpu" "100m" "memory" "256Mi")) | toYaml -}}
{{- end }}

{{- define "retcd.affinity" -}}
{{- if .Values.affinity -}}
{{- include "retcd.render" (list . .Values.affinity) -}}
{{- else -}}
{{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "retcd.selector" . | fromYaml)) -}}
{{- if eq .Values.podAntiAffinityPreset "hard" }}
podAntiAffinity:
  requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $apart }}]
{{- else if eq .Values.podAntiAffinityPreset "soft" }}
podAntiAffinity:
  preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $apart }}}]
{{- end }}
{{- $preset := .Values.nodeAffinityPreset -}}
{{- $nodes := dict "matchExpressions" (list (dict "key" $preset.key "operator" "In" "values" $preset.values)) -}}
{{- if eq $preset.type "hard" }}
nodeAffinity:
  requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{{ toJson $nodes }}]}
{{- else if eq $preset.type "soft" }}
nodeAffinity:
  preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, preference: {{ toJson $nodes }}}]
{{- end }}
{{- end -}}
{{- end }}

{{/* (list $ SIDE): the source of a volume with tls.crt, tls.key and ca.crt for the side "client" or "peer". */}}
{{- define "retcd.tlsSecret" -}}
{{- $root := first . }}{{ $tls := get $root.Values.auth (last .) -}}
{{- if $tls.existingSecret -}}
secretName: {{ include "retcd.render" (list $root $tls.existingSecret) | quote }}
items:
  - {key: {{ quote $tls.certFilename }}, path: tls.crt}
  - {key: {{ quote $tls.certKeyFilename }}, path: tls.key}
  - {key: {{ $tls.caFilename | default "ca.crt" | quote }}, path: ca.crt}
{{- else -}}
secretName: {{ include "retcd.fullname" $root }}-{{ last . }}-tls
{{- end -}}
{{- end }}

{{/* The variables with which etcdctl reaches members, as a map. */}}
{{- define "retcd.etcdctlTls" -}}
{{- if .Values.auth.client.secureTransport }}
ETCDCTL_CACERT: /etc/retcd/client/ca.crt
{{- if .Values.auth.client.enableAuthentication }}
ETCDCTL_CERT: /etc/retcd/client/tls.crt
ETCDCTL_KEY: /etc/retcd/client/tls.key
{{- end }}
{{- end }}
{{- end }}

{{/* (list $ CREDENTIALS): the items of `envFrom` that the values name. */}}
{{- define "retcd.extraEnvFrom" -}}
{{- $root := first . -}}
{{- with $root.Values.extraEnvVarsCM }}
- configMapRef: {name: {{ include "retcd.render" (list $root .) | quote }}}
{{- end }}
{{- range list $root.Values.extraEnvVarsSecret (last .) | compact }}
- secretRef: {name: {{ include "retcd.render" (list $root .) | quote }}}
{{- end }}
{{- end }}
