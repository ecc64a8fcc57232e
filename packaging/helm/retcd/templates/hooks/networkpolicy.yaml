{{- /* For the Jobs that run before the release's own policies exist. Helm deletes it when they have succeeded. */ -}}
{{- $policy := .Values.networkPolicy -}}
{{- $restores := and (include "retcd.restoreSource" .) .Release.IsInstall -}}
{{- if and $policy.enabled (or $restores .Values.preUpgradeJob.enabled) -}}
{{- $events := $restores | empty | ternary "pre-upgrade,pre-rollback" "pre-install,pre-upgrade,pre-rollback" -}}
{{- /* The chart does not know the address of an object store. */ -}}
{{- $needsStore := and $restores (regexMatch "^[a-z0-9]+://" .Values.restore.from) (not (hasPrefix "file:" .Values.restore.from)) -}}
{{- $isOpen := or $policy.allowExternalEgress (and $needsStore (not $policy.extraEgress)) -}}
{{- $hook := include "retcd.hook" (list $events 0) | fromYaml -}}
{{ include "retcd.jobPolicy" (dict "root" . "suffix" "hooks" "isOpen" $isOpen "annotations" $hook) }}
{{- end }}
