{{/*
The users of charts before 0.3, which lack the role that _users.tpl describes.

Those that stay in the values get the role with the next hook. The others are only known from the
installed file of users, which the upgrade overwrites. So unmarked-users.yaml records their names
until a hook has succeeded. Without `lookup` there is no record.
*/}}

{{/* Their names, as a JSON list. */}}
{{- define "retcd.unmarkedUsers" -}}
{{- $fullname := include "retcd.fullname" . }}{{ $namespace := .Release.Namespace -}}
{{- $record := lookup "v1" "ConfigMap" $namespace (printf "%s-unmarked-users" $fullname) -}}
{{- $names := dig "data" "names" "[]" $record | mustFromJson -}}
{{- $installed := lookup "v1" "ConfigMap" $namespace (printf "%s-users" $fullname) -}}
{{- $file := dig "data" "users.json" "{}" $installed | mustFromJson -}}
{{- range $file.users -}}
{{- if not (or (eq .name "root") (has (include "retcd.markerRole" $) .roles)) -}}
{{- $names = append $names .name -}}
{{- end -}}
{{- end -}}
{{- uniq $names | toJson -}}
{{- end }}

{{/* A file for `etcdctl auth apply` that marks those not in the values; empty if there is none. */}}
{{- define "retcd.removedUsersFile" -}}
{{- $names := include "retcd.unmarkedUsers" . | mustFromJson -}}
{{- range .Values.auth.rbac.users }}{{ $names = without $names .name }}{{ end -}}
{{- $users := list }}{{ $marker := include "retcd.markerRole" . -}}
{{- range $names }}{{ $users = append $users (dict "name" . "roles" (list $marker)) }}{{ end -}}
{{- if $users }}{{ dict "roles" (list (dict "name" $marker)) "users" $users | toJson }}{{ end -}}
{{- end }}
