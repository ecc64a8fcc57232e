{{/*
Which pod may found a cluster.

A pod with data ignores all this. One without data asks the addresses in ETCD_JOIN, and joins the cluster that it finds. Pod 0 founds
one only if ALL addresses answer that they have no data either. ETCD_CLUSTER_ID forbids that.

  ConfigMap           made                                        ETCD_JOIN
  FULLNAME-members    with the release                            all pods; nothing for a single member, which founds alone
  FULLNAME-founded    by a hook, once the cluster has answered    all five possible pods

The second one overrides the first. Containers read both when they start, so a change of size restarts no pod.
*/}}

{{- define "retcd.neverFound" -}}
ETCD_JOIN: {{ include "retcd.urls" (list . "peer" (until 5)) }}
ETCD_INITIAL_CLUSTER: ""
ETCD_CLUSTER_ID: any
{{- end }}

{{/* Not empty if Helm can read from the cluster, which `helm template` and the tools that build on it cannot. */}}
{{- define "retcd.canLookUp" -}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}true{{ end -}}
{{- end }}

{{/* What the cluster is restored from; empty if it is not. */}}
{{- define "retcd.restoreSource" -}}
{{- if .Values.startFromSnapshot.enabled }}/snapshots/{{ .Values.startFromSnapshot.snapshotFilename }}
{{- else }}{{ .Values.restore.from }}{{ end -}}
{{- end }}

{{/* The members remember their peer URLs, so the ConfigMap and the claims record them. */}}
{{- define "retcd.peerUrlPattern" -}}
{{- include "retcd.url" (list . "peer" "POD") -}}
{{- end }}

{{/* (list $ ORDINAL) */}}
{{- define "retcd.claimName" -}}
data-{{ include "retcd.fullname" (first .) }}-{{ last . }}
{{- end }}

{{/* (CLAIM): not empty if this chart has made the claim, or the user has labeled it as a member's. */}}
{{- define "retcd.isOwnClaim" -}}
{{- if eq (dig "metadata" "labels" "app.kubernetes.io/component" "" .) "member" }}true{{ end -}}
{{- end }}

{{- define "retcd.claimMetadata" -}}
labels: {{- include "retcd.merged" (list . (include "retcd.selector" . | fromYaml) .Values.persistence.labels) | nindent 2 }}
annotations:
  {{- include "retcd.merged" (list . (dict "retcd/peer-url" (include "retcd.peerUrlPattern" .)) .Values.persistence.annotations) | nindent 2 }}
{{- end }}

{{- define "retcd.claimSpec" -}}
accessModes: {{ toJson .Values.persistence.accessModes }}
resources:
  requests:
    storage: {{ .Values.persistence.size | quote }}
{{- with .Values.global.storageClass | default .Values.persistence.storageClass | default .Values.global.defaultStorageClass }}
storageClassName: {{ eq . "-" | ternary "" . | quote }}
{{- end }}
{{- with .Values.persistence.selector }}
selector: {{- include "retcd.render" (list $ .) | nindent 2 }}
{{- end }}
{{- end }}
