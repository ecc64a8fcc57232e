{{/* Names, labels and addresses. */}}

{{- define "retcd.name" -}}
{{- .Values.nameOverride | default .Chart.Name | trunc 63 | trimSuffix "-" -}}
{{- end }}

{{/* A StatefulSet with more than 52 characters in its name cannot label its pods. */}}
{{- define "retcd.fullname" -}}
{{- $name := include "retcd.name" . -}}
{{- $joined := contains $name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $name) -}}
{{- .Values.fullnameOverride | default $joined | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{/* (list $ VALUE): a text or a piece of YAML from the values, with its templates filled in. */}}
{{- define "retcd.render" -}}
{{- $text := kindIs "string" (last .) | ternary (last .) (toYaml (last .)) -}}
{{- if contains "{{" $text }}{{ tpl $text (first .) }}{{ else }}{{ $text }}{{ end -}}
{{- end }}

{{/* A text or a number as text. Helm reads numbers in files as floats, and would print large ones with an exponent. */}}
{{- define "retcd.text" -}}
{{- if kindIs "float64" . }}{{ int64 . }}{{ else if not (kindIs "invalid" .) }}{{ . }}{{ end -}}
{{- end }}

{{- define "retcd.selector" -}}
app.kubernetes.io/name: {{ include "retcd.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: member
{{- end }}

{{/* The pods of Jobs are no members: Services and the disruption budget must not select them. */}}
{{- define "retcd.jobSelector" -}}
app.kubernetes.io/name: {{ include "retcd.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: job
{{- end }}

{{/* (list $ MAP...): labels or annotations from several maps. The first one that has a key decides. */}}
{{- define "retcd.merged" -}}
{{- $all := dict -}}
{{- range reverse (rest .) }}{{ range $key, $value := . }}
{{- $_ := set $all $key (include "retcd.render" (list (first $) (include "retcd.text" $value))) -}}
{{- end }}{{ end -}}
{{- toYaml $all -}}
{{- end }}

{{/* (dict "root" $), and optionally "suffix" or "name", "namespace", "labels" and "annotations": the metadata of an object. */}}
{{- define "retcd.metadata" -}}
{{- $root := .root -}}
{{- $own := dict
  "app.kubernetes.io/name" (include "retcd.name" $root)
  "app.kubernetes.io/instance" $root.Release.Name
  "app.kubernetes.io/version" $root.Chart.AppVersion
  "app.kubernetes.io/managed-by" $root.Release.Service
  "helm.sh/chart" (printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_") -}}
name: {{ .name | default (list (include "retcd.fullname" $root) .suffix | compact | join "-") | quote }}
namespace: {{ .namespace | default $root.Release.Namespace | quote }}
labels: {{- include "retcd.merged" (list $root $own .labels $root.Values.commonLabels) | nindent 2 }}
{{- if or .annotations $root.Values.commonAnnotations }}
annotations: {{- include "retcd.merged" (list $root .annotations $root.Values.commonAnnotations) | nindent 2 }}
{{- end }}
{{- end }}

{{- define "retcd.serviceAccountName" -}}
{{- .Values.serviceAccount.name | default (.Values.serviceAccount.create | ternary (include "retcd.fullname" .) "default") -}}
{{- end }}

{{- define "retcd.podDomain" -}}
{{ include "retcd.fullname" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* (list $ SIDE): http or https. Without authentication, the value for clients may be unset. */}}
{{- define "retcd.scheme" -}}
{{- if (get (first .).Values.auth (last .)).secureTransport }}https{{ else }}http{{ end -}}
{{- end }}

{{/* (list $ SIDE POD): the URL of a pod for the side "client" or "peer". */}}
{{- define "retcd.url" -}}
{{- $root := first . }}{{ $side := index . 1 -}}
{{- $scheme := include "retcd.scheme" (list $root $side) -}}
{{ $scheme }}://{{ last . }}.{{ include "retcd.podDomain" $root }}:{{ get $root.Values.containerPorts $side }}
{{- end }}

{{/* (list $ SIDE ORDINALS): the URLs of these pods, with commas. */}}
{{- define "retcd.urls" -}}
{{- $root := first . }}{{ $urls := list -}}
{{- range last . -}}
{{- $urls = append $urls (include "retcd.url" (list $root (index $ 1) (printf "%s-%d" (include "retcd.fullname" $root) .))) -}}
{{- end -}}
{{- join "," $urls -}}
{{- end }}

{{/* `service.port` is the older name, which APISIX and Mayastor set. */}}
{{- define "retcd.servicePort" -}}
{{- .Values.service.port | default .Values.service.ports.client -}}
{{- end }}

{{/*
APISIX finds the Secret with root's password by this template of Bitnami's library chart. All charts of a release share their templates,
so it must give Bitnami's result for any chart.
*/}}
{{- define "common.names.fullname" -}}
{{- $name := .Values.nameOverride | default .Chart.Name -}}
{{- $release := regexReplaceAll "(-?[^a-z0-9-])+-?" (lower .Release.Name) "-" -}}
{{- $joined := contains $name $release | ternary $release (printf "%s-%s" $release $name) -}}
{{- .Values.fullnameOverride | default $joined | trunc 63 | trimSuffix "-" -}}
{{- end }}
