{{- /*
Ends each installation and upgrade. Its success tells the later hooks that the cluster exists, and has no members beyond its size: there
may be some after a `kubectl scale`, or on the volumes of an earlier release.
*/ -}}
{{- $size := int .Values.replicaCount }}{{ $hasAuth := include "retcd.hasAuth" . -}}
{{- $commands := list (dict "name" "list-members" "args" (list "member" "list")) -}}
{{- if and .Values.preUpgradeJob.enabled (lt $size 5) -}}
{{- $beyond := include "retcd.urls" (list . "peer" (untilStep $size 5 1 | reverse)) -}}
{{- $commands = append $commands (dict "name" "remove-members" "args" (list "member" "remove" (printf "--peer-urls=%s" $beyond))) -}}
{{- end -}}
{{- $hasUnmarked := and $hasAuth (include "retcd.removedUsersFile" .) -}}
{{- if $hasUnmarked -}}
{{- $arguments := list "auth" "apply" "/etc/retcd/unmarked-users/removed.json" -}}
{{- $commands = append $commands (dict "name" "mark-removed-users" "args" $arguments) -}}
{{- end -}}
{{- if $hasAuth }}{{ $commands = append $commands (include "retcd.applyUsers" . | fromYaml) }}{{ end -}}
{{- $hook := include "retcd.hook" (list "post-install,post-upgrade,post-rollback" 0) | fromYaml -}}
apiVersion: batch/v1
kind: Job
metadata: {{- include "retcd.metadata" (dict "root" . "suffix" "finish" "annotations" $hook) | nindent 2 }}
spec: {{- include "retcd.etcdctlJob" (dict "root" . "commands" $commands "needsUsers" $hasAuth "needsUnmarkedUsers" $hasUnmarked) | nindent 2 }}
