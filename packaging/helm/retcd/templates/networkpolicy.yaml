{{- if .Values.networkPolicy.enabled -}}
{{- $policy := .Values.networkPolicy }}{{ $ports := .Values.containerPorts -}}
{{- $members := dict "podSelector" (dict "matchLabels" (include "retcd.selector" . | fromYaml)) | toJson -}}
{{- $jobs := dict "podSelector" (dict "matchLabels" (include "retcd.jobSelector" . | fromYaml)) | toJson -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "retcd.metadata" (dict "root" .) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "retcd.selector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - ports: [{port: {{ $ports.peer }}}]
      from:
        - {{ $members }}
    - ports: [{port: {{ $ports.client }}}, {port: {{ $ports.metrics }}}]
      {{- if not $policy.allowExternal }}
      from:
        - {{ $members }}
        - {{ $jobs }}
        - podSelector:
            matchLabels: { {{- include "retcd.fullname" . }}-client: "true"}
        {{- with $policy.ingressNSMatchLabels }}
        - namespaceSelector:
            matchLabels: {{- include "retcd.merged" (list $ .) | nindent 14 }}
          {{- with $policy.ingressNSPodMatchLabels }}
          podSelector:
            matchLabels: {{- include "retcd.merged" (list $ .) | nindent 14 }}
          {{- end }}
        {{- end }}
      {{- end }}
    {{- with $policy.extraIngress }}
    {{- include "retcd.render" (list $ .) | nindent 4 }}
    {{- end }}
  egress: {{- include "retcd.egress" (list . (list $ports.peer $ports.client) $policy.allowExternalEgress) | nindent 4 }}
---
{{ include "retcd.jobPolicy" (dict "root" . "suffix" "jobs" "isOpen" $policy.allowExternalEgress) }}
{{- end }}
