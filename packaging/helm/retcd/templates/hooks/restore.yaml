{{- /*
Restores into the volume of pod 0, as a cluster of one, before any pod exists. The others then join it. The members' pods know nothing of
the restore, so no restart, lost volume or change of size can repeat it.
*/ -}}
{{- $source := include "retcd.restoreSource" . -}}
{{- if and $source .Release.IsInstall -}}
{{- $restore := .Values.restore }}{{ $backup := .Values.backup }}{{ $snapshot := .Values.startFromSnapshot -}}
{{- $claim := include "retcd.claimName" (list . 0) -}}
{{- /* Argo CD would run these hooks at every sync. */ -}}
{{- $once := dict "helm.sh/hook" "pre-install" "argocd.argoproj.io/hook" "Skip" -}}
{{- if not (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $claim) -}}
{{- $metadata := include "retcd.claimMetadata" . | fromYaml -}}
{{- /* Without a policy Helm would first delete a claim of this name. */ -}}
{{- $_ := merge $metadata.annotations $once (dict "helm.sh/hook-weight" "0" "helm.sh/hook-delete-policy" "hook-failed") -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim }}
  namespace: {{ .Release.Namespace | quote }}
  {{- toYaml $metadata | nindent 2 }}
spec: {{- include "retcd.claimSpec" . | nindent 2 }}
{{- end }}
{{- $sourceClaim := $snapshot.enabled | ternary $snapshot.existingClaim ($restore.existingClaim | default $backup.existingClaim) }}
{{- $keys := dict "encryption-key" .Values.encryption.keySecret }}
{{- if not $snapshot.enabled }}{{ $_ := set $keys "backup-key" ($restore.keySecret | default $backup.keySecret) }}{{ end }}
{{- $pod := printf "%s-0" (include "retcd.fullname" .) }}{{ $url := include "retcd.url" (list . "peer" $pod) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- $hook := merge (include "retcd.hook" (list "pre-install" 1) | fromYaml) $once }}
  {{- include "retcd.metadata" (dict "root" . "suffix" "restore" "annotations" $hook) | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata: {{- include "retcd.jobPodMetadata" . | nindent 6 }}
    spec:
      {{- include "retcd.jobPodBasics" . | nindent 6 }}
      {{- with $restore.serviceAccountName | default (.Values.serviceAccount.create | ternary "" .Values.serviceAccount.name) }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      initContainers:
        - {{- include "retcd.checkImage" . | nindent 10 }}
      containers:
        - name: restore
          {{- include "retcd.containerBasics" . | nindent 10 }}
          command: [etcdutl]
          args:
            {{- if $snapshot.enabled }}
            - snapshot
            - restore
            - {{ quote $source }}
            {{- else }}
            - restore
            - {{ printf "--from=%s" $source | quote }}
            {{- if $restore.acceptDataLoss }}
            - --accept-data-loss
            {{- end }}
            {{- range $key := list "toRevision" "toTime" "beforeDelete" "cluster" }}
            {{- with include "retcd.text" (get $restore $key) }}
            - {{ printf "--%s=%s" (kebabcase $key) . | quote }}
            {{- end }}
            {{- end }}
            {{- end }}
            - --data-dir=/var/lib/etcd/data
            - --name={{ $pod }}
            - --initial-advertise-peer-urls={{ $url }}
            - --initial-cluster={{ $pod }}={{ $url }}
            {{- /* A new id, so that no member of an earlier cluster takes this one for its own. */}}
            - --initial-cluster-token={{ randAlphaNum 16 }}
            {{- range $name, $secret := $keys }}{{ if $secret }}
            - --{{ $name }}-file=/etc/retcd/{{ $name }}/key
            {{- end }}{{ end }}
          {{- with include "retcd.extraEnvFrom" (list . ($restore.credentialsSecret | default $backup.credentialsSecret)) | trim }}
          envFrom: {{- . | nindent 12 }}
          {{- end }}
          {{- with .Values.extraEnvVars }}
          env: {{- include "retcd.render" (list $ .) | nindent 12 }}
          {{- end }}
          resources: {{- include "retcd.memberResources" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd}
            {{- if $sourceClaim }}
            - {name: source, mountPath: {{ $snapshot.enabled | ternary "/snapshots" "/backup" }}, readOnly: true}
            {{- end }}
            {{- range $name, $secret := $keys }}{{ if $secret }}
            - {name: {{ $name }}, mountPath: /etc/retcd/{{ $name }}, readOnly: true}
            {{- end }}{{ end }}
            {{- with .Values.extraVolumeMounts }}
            {{- include "retcd.render" (list $ .) | nindent 12 }}
            {{- end }}
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: {{ $claim }}}}
        {{- with $sourceClaim }}
        - {name: source, persistentVolumeClaim: {claimName: {{ include "retcd.render" (list $ .) | quote }}}}
        {{- end }}
        {{- range $name, $secret := $keys }}{{ if $secret }}
        - {name: {{ $name }}, secret: {secretName: {{ include "retcd.render" (list $ $secret) | quote }}}}
        {{- end }}{{ end }}
        {{- with .Values.extraVolumes }}
        {{- include "retcd.render" (list $ .) | nindent 8 }}
        {{- end }}
{{- end }}
