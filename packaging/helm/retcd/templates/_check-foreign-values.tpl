{{/* Values of Bitnami's chart that this one does not have. foreign-values.yaml lists them. */}}

{{/* (list $ PATH): not empty if the value with this dotted path is set. */}}
{{- define "retcd.isSet" -}}
{{- $value := (first .).Values -}}
{{- range splitList "." (last .) }}{{ if $value }}{{ $value = index $value . }}{{ end }}{{ end -}}
{{- if $value }}true{{ end -}}
{{- end }}

{{- define "retcd.checkForeignValues" -}}
{{- range $path, $advice := (.Files.Get "foreign-values.yaml" | fromYaml).refused -}}
{{- if include "retcd.isSet" (list $ $path) }}{{ fail (printf "%s is not supported: %s" $path $advice) }}{{ end -}}
{{- end -}}
{{- $auth := .Values.auth -}}
{{- /* The pods refuse all other images of etcd. */ -}}
{{- $publishers := "bitnami[a-z]*|coreos|etcd-development|milvusdb|openebs|k8s[.]gcr[.]io|registry[.]k8s[.]io" -}}
{{- if regexMatch (printf "/(%s)/etcd$" $publishers) (printf "/%s/%s" .Values.image.registry .Values.image.repository) -}}
{{- fail (printf "image.repository is %s, but this chart needs an image of retcd: set image.registry, repository and tag" .Values.image.repository) -}}
{{- end -}}
{{- /* Milvus sets only the older name, and then has no password. A release that has users already keeps them. */ -}}
{{- if and (eq (toString $auth.rbac.enabled) "false") $auth.rbac.create -}}
{{- if not (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-users" (include "retcd.fullname" .))) -}}
{{- fail "auth.rbac.enabled is false, but auth.rbac.create is true, as it is by default: for a cluster without users, set auth.rbac.create=false" -}}
{{- end -}}
{{- end -}}
{{- if and (dig "tls" "enabled" false $auth) (not $auth.client.secureTransport) -}}
{{- fail "auth.tls.enabled makes APISIX connect with TLS, which needs auth.client.secureTransport=true" -}}
{{- end -}}
{{- if and (eq (toString $auth.rbac.allowNoneAuthentication) "false") (not (include "retcd.hasAuth" .)) -}}
{{- fail "auth.rbac.allowNoneAuthentication=false needs auth.rbac.create=true" -}}
{{- end -}}
{{- if ne (.Values.podManagementPolicy | default "Parallel") "Parallel" -}}
{{- fail "podManagementPolicy must be Parallel: no member is ready before a quorum runs" -}}
{{- end -}}
{{- if eq (.Values.metrics.podMonitor.scheme | default "http") "https" -}}
{{- fail "metrics.podMonitor.scheme=https is not supported: metrics have a port of their own, without TLS" -}}
{{- end -}}
{{- end }}
