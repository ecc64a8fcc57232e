{{- /*
Removes members before their pods go; afterwards the rest might have no majority. The list comes from the ConfigMap of the release that
is being replaced, so this also works for a rollback. It is empty unless the cluster shrinks. Then etcdctl does not connect, and an
upgrade can repair a cluster that is down.
*/ -}}
{{- $size := int .Values.replicaCount -}}
{{- if and .Values.preUpgradeJob.enabled (lt $size 5) -}}
{{- $fullname := include "retcd.fullname" . }}{{ $events := "pre-upgrade,pre-rollback" -}}
{{- /* The list for tools that run this hook before the first installation, too. */ -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "retcd.metadata" (dict "root" . "suffix" "shrink" "annotations" (include "retcd.hook" (list $events 0) | fromYaml)) | nindent 2 }}
data:
  MEMBERS_BEYOND_{{ $size }}: ""
  REFUSAL_FOR_{{ $size }}: ""
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "retcd.metadata" (dict "root" . "suffix" "shrink" "annotations" (include "retcd.hook" (list $events 1) | fromYaml)) | nindent 2 }}
spec:
  {{- $lists := list
    (dict "configMapRef" (dict "name" (printf "%s-shrink" $fullname) "optional" true))
    (dict "configMapRef" (dict "name" (printf "%s-members" $fullname) "optional" true)) }}
  {{- $remove := dict "name" "remove-members" "args" (list "member" "remove" (printf "--peer-urls=$(MEMBERS_BEYOND_%d)" $size)) "envFrom" $lists }}
  {{- $commands := list $remove }}
  {{- if not (include "retcd.canLookUp" .) }}
  {{- /* etcdctl accepts an empty list, and fails with any text that is no URL. See _shrinking.tpl. */}}
  {{- $same := dict "configMapRef" (dict "name" (printf "%s-values-%s" $fullname (include "retcd.valuesChecksum" .)) "optional" true) }}
  {{- $arguments := list "member" "remove" (printf "--peer-urls=$(REFUSAL_FOR_%d)" $size) }}
  {{- $commands = prepend $commands (dict "name" "check-values" "args" $arguments "envFrom" (append $lists $same)) }}
  {{- end }}
  {{- include "retcd.etcdctlJob" (dict "root" . "commands" $commands "isEarly" true) | nindent 2 }}
{{- end }}
