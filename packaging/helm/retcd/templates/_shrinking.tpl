{{/*
Scaling down is an upgrade of its own.

The hook in hooks/shrink.yaml removes members before Helm applies any object. If Kubernetes then rejected one, the pods of the removed
members would stay. A chart cannot ask for a dry run, so it scales down only with values that the cluster has accepted before.

  tool             the old checksum is in                      compared by
  Helm             an annotation of the StatefulSet            _check-cluster.tpl
  helm template    the name of a ConfigMap in members.yaml     the hook, which finds that ConfigMap or not
*/}}

{{/*
A checksum of the chart's version and of all values that might make Kubernetes reject an object. The hook tries the image first. Passwords
are left out, so that nobody can test guesses against the checksum.
*/}}
{{- define "retcd.valuesChecksum" -}}
{{- $harmless := list "replicaCount" "image" "logLevel" "autoCompactionMode" "autoCompactionRetention" "initialClusterState"
  "restore" "startFromSnapshot" "preUpgradeJob" "allowUnsafeRestart" -}}
{{- $values := deepCopy .Values -}}
{{- range $harmless }}{{ $_ := unset $values . }}{{ end -}}
{{- $_ := unset $values.auth.rbac "rootPassword" -}}
{{- range $values.auth.rbac.users }}{{ $_ := unset . "password" }}{{ end -}}
{{- $_ = set $values "global" (pick $values.global "storageClass" "defaultStorageClass" "compatibility") -}}
{{- list .Chart.Version $values | toJson | sha256sum | trunc 16 -}}
{{- end }}
