{{- $rule := .Values.metrics.prometheusRule -}}
{{- if $rule.enabled -}}
{{- $fullname := include "retcd.fullname" . -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- include "retcd.metadata" (dict "root" . "namespace" $rule.namespace "labels" $rule.additionalLabels) | nindent 2 }}
spec:
  groups:
    - name: {{ $fullname }}
      {{- $rules := include "retcd.render" (list . $rule.rules) | fromYamlArray }}
      {{- if $rule.defaultRules }}
      {{- $members := printf "namespace=\"%s\",job=\"%s\"" .Release.Namespace $fullname }}
      {{- $cluster := printf "namespace: %q, job: %q" .Release.Namespace $fullname }}
      {{- $text := .Files.Get "alerts.yaml" | replace "MEMBERS" $members | replace "CLUSTER" $cluster | replace "SIZE" (toString .Values.replicaCount) }}
      {{- $rules = concat (fromYamlArray $text) $rules }}
      {{- end }}
      rules: {{- toYaml $rules | nindent 8 }}
{{- end }}
