{{- /* The size of the cluster, for pods and hooks. _founding.tpl explains ETCD_JOIN. */ -}}
{{- $size := int .Values.replicaCount -}}
{{- $record := dict
  "retcd/size" $size
  "retcd/peer-url" (include "retcd.peerUrlPattern" .)
  "retcd/restored-from" (include "retcd.restoreSource" .) -}}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "retcd.metadata" (dict "root" . "suffix" "members" "annotations" $record) | nindent 2 }}
data:
  {{- if or (include "retcd.restoreSource" .) (eq .Values.initialClusterState "existing") }}
  {{- include "retcd.neverFound" . | nindent 2 }}
  {{- else if eq $size 1 }}
  ETCD_INITIAL_CLUSTER: {{ include "retcd.fullname" . }}-0={{ include "retcd.urls" (list . "peer" (list 0)) }}
  {{- else }}
  ETCD_JOIN: {{ include "retcd.urls" (list . "peer" (until $size)) }}
  {{- end }}
  {{- /* The members that the next release has to remove, by its size. */}}
  {{- range list 1 3 }}
  MEMBERS_BEYOND_{{ . }}: {{ include "retcd.urls" (list $ "peer" (untilStep . $size 1 | reverse)) | quote }}
  {{- end }}
  {{- /* What the hook of that release reports, unless the next ConfigMap overrides it. See _shrinking.tpl. */}}
  {{- range list 1 3 }}
  REFUSAL_FOR_{{ . }}: {{ gt $size . | ternary "scale-down-in-an-upgrade-that-changes-only-replicaCount" "" | quote }}
  {{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "retcd.metadata" (dict "root" . "suffix" (printf "values-%s" (include "retcd.valuesChecksum" .))) | nindent 2 }}
data: {REFUSAL_FOR_1: "", REFUSAL_FOR_3: ""}
