{{/* The pod of a member. */}}

{{/* Its settings, as a map of variables. */}}
{{- define "retcd.settings" -}}
{{- $auth := .Values.auth }}{{ $ports := .Values.containerPorts -}}
ETCD_DATA_DIR: /var/lib/etcd/data
ETCD_EXCLUSIVE_DIR: /var/lib/etcd
{{- if include "retcd.hasAuth" . }}
ETCD_AUTH_FILE: /etc/retcd/users/users.json
{{- end }}
ETCD_LISTEN_CLIENT_URLS: {{ include "retcd.scheme" (list . "client") }}://0.0.0.0:{{ $ports.client }}
ETCD_LISTEN_PEER_URLS: {{ include "retcd.scheme" (list . "peer") }}://0.0.0.0:{{ $ports.peer }}
ETCD_LISTEN_METRICS_URLS: http://0.0.0.0:{{ $ports.metrics }}
ETCD_ADVERTISE_CLIENT_URLS: {{ include "retcd.url" (list . "client" "$(ETCD_NAME)") }}
ETCD_INITIAL_ADVERTISE_PEER_URLS: {{ include "retcd.url" (list . "peer" "$(ETCD_NAME)") }}
ETCD_LOG_LEVEL: {{ .Values.image.debug | default false | ternary "debug" .Values.logLevel }}
ETCD_AUTO_COMPACTION_MODE: {{ .Values.autoCompactionMode | quote }}
ETCD_AUTO_COMPACTION_RETENTION: {{ include "retcd.text" .Values.autoCompactionRetention | quote }}
{{- if $auth.client.secureTransport }}
ETCD_CERT_FILE: /etc/retcd/client/tls.crt
ETCD_KEY_FILE: /etc/retcd/client/tls.key
{{- if $auth.client.enableAuthentication }}
ETCD_TRUSTED_CA_FILE: /etc/retcd/client/ca.crt
ETCD_CLIENT_CERT_AUTH: "true"
{{- end }}
{{- end }}
{{- if $auth.peer.secureTransport }}
ETCD_PEER_CERT_FILE: /etc/retcd/peer/tls.crt
ETCD_PEER_KEY_FILE: /etc/retcd/peer/tls.key
ETCD_PEER_TRUSTED_CA_FILE: /etc/retcd/peer/ca.crt
ETCD_PEER_CLIENT_CERT_AUTH: "true"
{{- with include "retcd.allowedPeerNames" . }}
ETCD_PEER_CERT_ALLOWED_HOSTNAME: {{ . }}
{{- else }}
{{- /* This authority signs for members only, so a peer need not wait until DNS has its new address. */}}
ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION: "true"
{{- end }}
{{- end }}
{{- if eq $auth.token.type "jwt" }}
ETCD_AUTH_TOKEN: jwt,priv-key=/etc/retcd/token/{{ $auth.token.privateKey.filename }},sign-method={{ $auth.token.signMethod }},ttl={{ $auth.token.ttl }}
{{- end }}
{{- if .Values.backup.url }}
ETCD_BACKUP_URL: {{ .Values.backup.url | quote }}
ETCD_BACKUP_MAX_AGE: {{ .Values.backup.maxAge }}
ETCD_BACKUP_COPY_INTERVAL: {{ .Values.backup.copyInterval }}
{{- if .Values.backup.keySecret }}
ETCD_BACKUP_KEY_FILE: /etc/retcd/backup-key/key
{{- end }}
{{- end }}
{{- if .Values.encryption.keySecret }}
ETCD_ENCRYPTION_KEY_FILE: /etc/retcd/encryption-key/key
{{- end }}
{{- /* For `kubectl exec`. */}}
ETCDCTL_ENDPOINTS: {{ include "retcd.url" (list . "client" "$(ETCD_NAME)") }}
{{- include "retcd.etcdctlTls" . }}
{{- end }}

{{/* The Secrets that it mounts, by their directory in /etc/retcd. */}}
{{- define "retcd.memberSecrets" -}}
{{- range $side := list "client" "peer" }}
{{- if (get $.Values.auth $side).secureTransport }}
{{ $side }}: {{- include "retcd.tlsSecret" (list $ $side) | nindent 2 }}
{{- end }}
{{- end }}
{{- if eq .Values.auth.token.type "jwt" }}
{{- $name := .Values.auth.token.privateKey.existingSecret | default (printf "%s-jwt-token" (include "retcd.fullname" .)) }}
token: {secretName: {{ include "retcd.render" (list . $name) | quote }}}
{{- end }}
{{- if and .Values.backup.url .Values.backup.keySecret }}
backup-key: {secretName: {{ include "retcd.render" (list . .Values.backup.keySecret) | quote }}}
{{- end }}
{{- with .Values.encryption.keySecret }}
encryption-key: {secretName: {{ include "retcd.render" (list $ .) | quote }}}
{{- end }}
{{- end }}

{{/* Nothing here depends on the size of the cluster or on the chart's version: a change restarts all members. */}}
{{- define "retcd.memberPod" -}}
{{- $fullname := include "retcd.fullname" . -}}
{{- $selector := include "retcd.selector" . | fromYaml -}}
{{- $secrets := include "retcd.memberSecrets" . | fromYaml -}}
{{- $hasBackupClaim := and .Values.backup.url .Values.backup.existingClaim -}}
{{- $hasAuth := include "retcd.hasAuth" . -}}
{{- $scrape := dict -}}
{{- if .Values.metrics.enabled -}}
{{- $scrape = .Values.metrics.podAnnotations | default (dict "prometheus.io/scrape" "true" "prometheus.io/port" .Values.containerPorts.metrics) -}}
{{- end -}}
metadata:
  labels: {{- include "retcd.merged" (list . $selector .Values.podLabels .Values.commonLabels) | nindent 4 }}
  annotations:
    {{- include "retcd.merged" (list . .Values.podAnnotations $scrape (dict "kubectl.kubernetes.io/default-container" "etcd")) | nindent 4 }}
spec:
  {{- include "retcd.podBasics" . | nindent 2 }}
  serviceAccountName: {{ include "retcd.serviceAccountName" . | quote }}
  automountServiceAccountToken: {{ .Values.automountServiceAccountToken }}
  terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds | default 30 }}
  {{- with include "retcd.affinity" . | trim }}
  affinity: {{- . | nindent 4 }}
  {{- end }}
  topologySpreadConstraints:
    {{- $zones := dict "maxSkew" 1 "topologyKey" "topology.kubernetes.io/zone" "whenUnsatisfiable" "ScheduleAnyway" }}
    {{- range include "retcd.render" (list . (.Values.topologySpreadConstraints | default (list $zones))) | fromYamlArray }}
    - {{ set . "labelSelector" (.labelSelector | default (dict "matchLabels" $selector)) | toJson }}
    {{- end }}
  {{- with .Values.initContainers }}
  initContainers: {{- include "retcd.render" (list $ .) | nindent 4 }}
  {{- end }}
  containers:
    - name: etcd
      {{- include "retcd.containerBasics" . | nindent 6 }}
      command: [etcd]
      args: [{{ include "retcd.ownFlag" . }}]
      envFrom:
        {{- with include "retcd.extraEnvFrom" (list . .Values.backup.credentialsSecret) | trim }}
        {{- . | nindent 8 }}
        {{- end }}
        - configMapRef: {name: {{ $fullname }}-members}
        - configMapRef: {name: {{ $fullname }}-founded, optional: true}
      env:
        - name: ETCD_NAME
          valueFrom:
            fieldRef: {fieldPath: metadata.name}
        {{- $settings := include "retcd.settings" . | fromYaml }}
        {{- range .Values.extraEnvVars }}
        {{- $_ := unset $settings .name }}
        {{- if and (eq .name "ETCD_PEER_CERT_ALLOWED_CN") (or .value .valueFrom) }}{{ $_ := unset $settings "ETCD_PEER_CERT_ALLOWED_HOSTNAME" }}{{ end }}
        {{- end }}
        {{- if and $settings.ETCD_PEER_CERT_ALLOWED_HOSTNAME (or .Values.extraEnvVarsCM .Values.extraEnvVarsSecret) }}
        {{- /* A member does not start with both lists. */}}
        - {name: ETCD_PEER_CERT_ALLOWED_CN, value: ""}
        {{- end }}
        {{- range $name, $value := $settings }}
        {{- if $value }}
        - {name: {{ $name }}, value: {{ quote $value }}}
        {{- end }}
        {{- end }}
        {{- with .Values.extraEnvVars }}
        {{- include "retcd.render" (list $ .) | nindent 8 }}
        {{- end }}
      ports:
        {{- range list "client" "peer" "metrics" }}
        - {name: {{ . }}, containerPort: {{ get $.Values.containerPorts . }}}
        {{- end }}
      {{- /* Only readiness asks /readyz: a member is not ready while it receives a large database. */}}
      {{- range $probe, $path := dict "startup" "/livez" "liveness" "/livez" "readiness" "/readyz" }}
      {{- $timing := get $.Values (printf "%sProbe" $probe) }}
      {{- with get $.Values (printf "custom%sProbe" (title $probe)) }}
      {{ $probe }}Probe: {{- include "retcd.render" (list $ .) | nindent 8 }}
      {{- else }}
      {{- if $timing.enabled }}
      {{ $probe }}Probe:
        httpGet: {path: {{ $path }}, port: metrics}
        {{- omit $timing "enabled" | toYaml | nindent 8 }}
      {{- end }}
      {{- end }}
      {{- end }}
      {{- with .Values.lifecycleHooks }}
      lifecycle: {{- include "retcd.render" (list $ .) | nindent 8 }}
      {{- end }}
      resources: {{- include "retcd.memberResources" . | nindent 8 }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/etcd}
        {{- /* For etcdctl and etcdutl in the pod. */}}
        {{- $needsTmp := true }}
        {{- range .Values.extraVolumeMounts }}{{ if eq (trimSuffix "/" .mountPath) "/tmp" }}{{ $needsTmp = false }}{{ end }}{{ end }}
        {{- if $needsTmp }}
        - {name: retcd-tmp, mountPath: /tmp}
        {{- end }}
        {{- range $name, $_ := $secrets }}
        - {name: {{ $name }}, mountPath: /etc/retcd/{{ $name }}, readOnly: true}
        {{- end }}
        {{- if $hasAuth }}
        - {name: retcd-users, mountPath: /etc/retcd/users, readOnly: true}
        {{- end }}
        {{- if $hasBackupClaim }}
        - {name: backup, mountPath: /backup}
        {{- end }}
        {{- with .Values.extraVolumeMounts }}
        {{- include "retcd.render" (list $ .) | nindent 8 }}
        {{- end }}
    {{- with .Values.sidecars }}
    {{- include "retcd.render" (list $ .) | nindent 4 }}
    {{- end }}
  volumes:
    - {name: retcd-tmp, emptyDir: {}}
    {{- if not .Values.persistence.enabled }}
    - {name: data, emptyDir: {}}
    {{- end }}
    {{- range $name, $secret := $secrets }}
    - {name: {{ $name }}, secret: {{ toJson $secret }}}
    {{- end }}
    {{- if $hasAuth }}
    - name: retcd-users
      {{- include "retcd.usersVolume" . | nindent 6 }}
    {{- end }}
    {{- if $hasBackupClaim }}
    - {name: backup, persistentVolumeClaim: {claimName: {{ include "retcd.render" (list . .Values.backup.existingClaim) | quote }}}}
    {{- end }}
    {{- with .Values.extraVolumes }}
    {{- include "retcd.render" (list $ .) | nindent 4 }}
    {{- end }}
{{- end }}
