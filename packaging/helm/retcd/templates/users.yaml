{{- if include "retcd.hasAuth" . -}}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "retcd.metadata" (dict "root" . "suffix" "users") | nindent 2 }}
data:
  {{- /* Quoted: JSON does not escape all characters that YAML refuses or takes for line breaks. */}}
  users.json: {{ include "retcd.authFile" . | quote }}
{{- range include "retcd.users" . | fromYamlArray }}
{{- if .isOwn }}
{{- $old := lookup "v1" "Secret" $.Release.Namespace .secret | dig "data" .key "" }}
{{- /* Users outlive the release, on its volumes and in its backup. */}}
{{- $annotations := $.Values.persistence.enabled | ternary (dict "helm.sh/resource-policy" "keep") dict }}
---
apiVersion: v1
kind: Secret
metadata: {{- include "retcd.metadata" (dict "root" $ "name" .secret "annotations" $annotations) | nindent 2 }}
data:
  {{ .key }}: {{ b64enc .password | default $old | default (randAlphaNum 32 | b64enc) | quote }}
{{- end }}
{{- end }}
{{- if .Release.IsInstall }}
{{- /*
Members create the users only if authentication is off, so a restored cluster or old volumes may lack some. The hook in hooks/finish.yaml
adds them, too. But `helm install --wait` runs hooks only when all pods are ready, and an application in the same release may not be ready
before it can log in.
*/}}
{{- $spec := include "retcd.etcdctlJob" (dict "root" . "commands" (list (include "retcd.applyUsers" . | fromYaml)) "needsUsers" true) }}
{{- $checksum := print (include "retcd.authFile" .) $spec | sha256sum | trunc 8 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "retcd.metadata" (dict "root" . "name" (printf "%s-users-%s" (include "retcd.fullname" . | trunc 48) $checksum)) | nindent 2 }}
spec: {{- $spec | nindent 2 }}
{{- end }}
{{- end }}
