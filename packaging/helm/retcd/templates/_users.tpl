{{/* Users and their passwords. */}}

{{/* Not empty if authentication is on. `enabled` is the older name of `create`. */}}
{{- define "retcd.hasAuth" -}}
{{- if or .Values.auth.rbac.create .Values.auth.rbac.enabled }}true{{ end -}}
{{- end }}

{{/*
All users as a list, root first. One with a password has the `secret` and `key` where that is; `isOwn` if the chart makes the Secret,
and then the `password` from the values.
*/}}
{{- define "retcd.users" -}}
{{- $rbac := .Values.auth.rbac }}{{ $fullname := include "retcd.fullname" . -}}
- name: root
  roles: [root]
  isOwn: {{ not $rbac.existingSecret }}
  password: {{ quote $rbac.rootPassword }}
  secret: {{ include "retcd.render" (list . $rbac.existingSecret) | default $fullname | quote }}
  key: {{ and $rbac.existingSecret $rbac.existingSecretPasswordKey | default "etcd-root-password" | quote }}
{{- range $rbac.users }}
- name: {{ quote .name }}
  roles: {{ .roles | default list | toJson }}
  {{- if not .noPassword }}
  isOwn: {{ not .existingSecret }}
  password: {{ .password | default "" | quote }}
  secret: {{ include "retcd.render" (list $ (.existingSecret | default (printf "%s-user-%s" $fullname .name))) | quote }}
  key: {{ and .existingSecret .existingSecretPasswordKey | default "password" | quote }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The file for `etcdctl auth apply` and for the members' --auth-file. */}}
{{- define "retcd.authFile" -}}
{{- $users := list -}}
{{- range $index, $user := include "retcd.users" . | fromYamlArray -}}
{{- $entry := pick $user "name" "roles" -}}
{{- if $user.secret }}{{ $_ := set $entry "passwordFile" (printf "/etc/retcd/users/password-%d" $index) }}{{ end -}}
{{- $users = append $users $entry -}}
{{- end -}}
{{- dict "enabled" true "roles" .Values.auth.rbac.roles "users" $users | toPrettyJson -}}
{{- end }}

{{/* The source of a volume with that file and the passwords. */}}
{{- define "retcd.usersVolume" -}}
projected:
  sources:
    - configMap: {name: {{ include "retcd.fullname" . }}-users}
    {{- range $index, $user := include "retcd.users" . | fromYamlArray }}
    {{- if $user.secret }}
    - secret: {name: {{ quote $user.secret }}, items: [{key: {{ quote $user.key }}, path: password-{{ $index }}}]}
    {{- end }}
    {{- end }}
{{- end }}
