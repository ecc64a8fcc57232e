{{/*
The certificates that have to be issued, by the chart or by cert-manager, as a map: side -> suffix of the Secret -> certificate.

Clients and peers have different authorities, unless the values name an issuer. Names cover five pods at every size.
*/}}
{{- define "retcd.certificates" -}}
{{- $fullname := include "retcd.fullname" . }}{{ $namespace := .Release.Namespace -}}
{{- $pods := include "retcd.podHosts" . | splitList "," -}}
{{- with .Values.auth.peer }}{{ if and .secureTransport (not .existingSecret) }}
peer:
  peer-tls: {commonName: {{ $fullname }}-peer, dnsNames: {{ include "retcd.allowedPeerNames" $ | append $pods | compact | toJson }}, ipAddresses: []}
{{- end }}{{ end }}
{{- with .Values.auth.client }}{{ if and .secureTransport (not .existingSecret) }}
{{- $names := append $pods "localhost" }}{{ $addresses := list "127.0.0.1" }}
{{- range list $fullname (printf "%s-headless" $fullname) }}
{{- $service := printf "%s.%s.svc" . $namespace }}
{{- $names = concat $names (list . (printf "%s.%s" . $namespace) $service (printf "%s.%s" $service $.Values.clusterDomain)) }}
{{- end }}
{{- range .extraNames }}
{{- if regexMatch "^[0-9.]+$|:" . }}{{ $addresses = append $addresses . }}{{ else }}{{ $names = append $names . }}{{ end }}
{{- end }}
client:
  client-tls: {commonName: {{ $fullname }}-server, dnsNames: {{ toJson $names }}, ipAddresses: {{ toJson $addresses }}}
  {{- range .commonNames }}
  cert-{{ . }}: {commonName: {{ quote . }}, dnsNames: [], ipAddresses: []}
  {{- end }}
{{- end }}{{ end }}
{{- end }}

{{/* The host names of all five possible pods, with commas. */}}
{{- define "retcd.podHosts" -}}
{{- range until 5 }}{{ if . }},{{ end }}{{ include "retcd.fullname" $ }}-{{ . }}.{{ include "retcd.podDomain" $ }}{{ end -}}
{{- end }}

{{/*
The names of which a peer's certificate must have one, with commas. Empty if its authority signs for members only.

These are host names, since a common name is that of a user, and the same in every namespace. A certificate that the chart requests gets a
name that the server certificate for clients lacks, with two labels so that no wildcard for the pods covers it.
*/}}
{{- define "retcd.allowedPeerNames" -}}
{{- if .Values.auth.peer.existingSecret }}{{ include "retcd.podHosts" . }}
{{- else if and .Values.certManager.enabled .Values.certManager.issuerRef }}member.peer.{{ include "retcd.podDomain" . }}
{{- end -}}
{{- end }}
