{{/*
Users and their passwords.

Each user of the values, except root, also has a role without permissions that marks it as the
chart's. The hook in hooks/finish.yaml deletes the marked users that the values lack. The mark is
stored in the cluster, so it needs no `lookup`, and outlives failed hooks, rollbacks and restores.
*/}}

{{- define "retcd.markerRole" -}}
managed-by-helm
{{- end }}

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
  roles: [{{ range .roles }}{{ quote . }}, {{ end }}]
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
{{- $users := list }}{{ $marker := include "retcd.markerRole" . -}}
{{- range $index, $user := include "retcd.users" . | fromYamlArray -}}
{{- $entry := pick $user "name" "roles" -}}
{{- if ne $user.name "root" }}{{ $_ := set $entry "roles" (append $user.roles $marker) }}{{ end -}}
{{- if $user.secret }}{{ $_ := set $entry "passwordFile" (printf "/etc/retcd/users/password-%d" $index) }}{{ end -}}
{{- $users = append $users $entry -}}
{{- end -}}
{{- $roles := append (.Values.auth.rbac.roles | default list) (dict "name" $marker) -}}
{{- dict "enabled" true "roles" $roles "users" $users | toPrettyJson -}}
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
