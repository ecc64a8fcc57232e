{{/* Parts of the network policies. With them all pods work in a namespace that denies traffic by default. */}}

{{/* (list $ PORTS IS_OPEN): egress rules for DNS, these ports of the members, and what the values add; or for everything. */}}
{{- define "retcd.egress" -}}
{{- $root := first . -}}
{{- if last . -}}
- {}
{{- else -}}
{{- /* OpenShift's DNS pods listen on 5353. */ -}}
- ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}, {port: 5353, protocol: UDP}, {port: 5353, protocol: TCP}]
- ports:
    {{- range index . 1 }}
    - port: {{ . }}
    {{- end }}
  to:
    - podSelector:
        matchLabels: {{- include "retcd.selector" $root | nindent 10 }}
{{- with $root.Values.networkPolicy.extraEgress }}
{{ include "retcd.render" (list $root .) }}
{{- end }}
{{- end -}}
{{- end }}

{{/* (dict "root" $ "suffix" SUFFIX "isOpen" BOOL), and optionally "annotations": a policy for the pods of Jobs and of `helm test`. */}}
{{- define "retcd.jobPolicy" -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "retcd.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "retcd.jobSelector" .root | nindent 6 }}
  policyTypes: [Egress]
  egress: {{- include "retcd.egress" (list .root (list .root.Values.containerPorts.client) .isOpen) | nindent 4 }}
{{- end }}
