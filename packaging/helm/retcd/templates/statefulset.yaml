{{- include "retcd.checkValues" . -}}
{{- include "retcd.checkForeignValues" . -}}
{{- include "retcd.checkClientTls" . -}}
{{- include "retcd.checkCluster" . -}}
{{- $pod := include "retcd.memberPod" . -}}
{{- $checksums := dict "retcd/pod-checksum" (sha256sum $pod) "retcd/values-checksum" (include "retcd.valuesChecksum" .) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "retcd.metadata" (dict "root" . "annotations" $checksums) | nindent 2 }}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ include "retcd.fullname" . }}-headless
  {{- /* No member is ready without a majority, so they cannot start one after the other. Upgrades are still in order. */}}
  podManagementPolicy: Parallel
  updateStrategy: {{- toYaml .Values.updateStrategy | nindent 4 }}
  minReadySeconds: {{ .Values.minReadySeconds }}
  {{- if .Values.persistentVolumeClaimRetentionPolicy.enabled }}
  persistentVolumeClaimRetentionPolicy: {{- omit .Values.persistentVolumeClaimRetentionPolicy "enabled" | toYaml | nindent 4 }}
  {{- end }}
  selector:
    matchLabels: {{- include "retcd.selector" . | nindent 6 }}
  template: {{- $pod | nindent 4 }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        {{- include "retcd.claimMetadata" . | nindent 8 }}
      spec: {{- include "retcd.claimSpec" . | nindent 8 }}
  {{- end }}
