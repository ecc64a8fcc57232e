{{- /* See _unmarked-users.tpl. */ -}}
{{- $names := include "retcd.unmarkedUsers" . -}}
{{- if and (include "retcd.hasAuth" .) (mustFromJson $names) -}}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "retcd.metadata" (dict "root" . "suffix" "unmarked-users") | nindent 2 }}
data:
  names: {{ quote $names }}
  removed.json: {{ include "retcd.removedUsersFile" . | quote }}
---
{{- /* After hooks/finish.yaml has succeeded, this one replaces the record, and is deleted. */}}
{{- $hook := include "retcd.hook" (list "post-install,post-upgrade,post-rollback" 1) | fromYaml }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "retcd.metadata" (dict "root" . "suffix" "unmarked-users" "annotations" $hook) | nindent 2 }}
{{- end }}
