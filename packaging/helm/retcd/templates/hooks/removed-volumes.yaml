{{- /*
Deletes the claims of removed members, which could never start on them again: each hook replaces one by a claim that binds nothing, and
is deleted. The StatefulSet's own `whenScaled: Delete` would also delete all data when it is scaled to 0.
*/ -}}
{{- if and .Values.preUpgradeJob.enabled (not .Values.persistentVolumeClaimRetentionPolicy.enabled) }}
{{- $hook := include "retcd.hook" (list "post-upgrade" 2) | fromYaml }}
{{- range untilStep (int .Values.replicaCount) 5 1 }}
{{- $name := include "retcd.claimName" (list $ .) }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $name | include "retcd.isOwnClaim" }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{- include "retcd.metadata" (dict "root" $ "name" $name "annotations" $hook) | nindent 2 }}
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: ""
  selector:
    matchLabels: {retcd/no-volume: "true"}
  resources:
    requests: {storage: 1Mi}
{{- end }}
{{- end }}
{{- end }}
