{{/* Refuses values that contradict each other or endanger the data. values.schema.json has the types. */}}
{{- define "retcd.checkValues" -}}
{{- $size := int .Values.replicaCount }}{{ $auth := .Values.auth }}{{ $rbac := $auth.rbac -}}
{{- $backup := .Values.backup }}{{ $restore := .Values.restore }}{{ $snapshot := .Values.startFromSnapshot -}}
{{- $hasAuth := include "retcd.hasAuth" . -}}

{{- if not (has $size (list 1 3 5)) -}}
{{- fail (printf "replicaCount is %d: choose 1, 3 or 5. An even number tolerates no more failures than the odd one below it, and more members slow down writes" $size) -}}
{{- end -}}

{{- if and $hasAuth (not $auth.peer.secureTransport) -}}
{{- fail "authentication needs auth.peer.secureTransport=true: without peer certificates no new member is admitted, and the peer port is open to all" -}}
{{- end -}}
{{- if and (or $auth.client.enableAuthentication $auth.client.commonNames) (not $auth.client.secureTransport) -}}
{{- fail "client certificates need auth.client.secureTransport=true" -}}
{{- end -}}
{{- range $side := list "client" "peer" }}{{ with get $auth $side }}{{ if and .existingSecret (not .secureTransport) -}}
{{- fail (printf "auth.%s.existingSecret needs auth.%s.secureTransport=true" $side $side) -}}
{{- end }}{{ end }}{{ end -}}
{{- if and $auth.client.existingSecret (or $auth.client.commonNames $auth.client.extraNames) -}}
{{- fail "with auth.client.existingSecret the chart issues no certificates: remove auth.client.commonNames and extraNames" -}}
{{- end -}}
{{- if and (eq $auth.token.type "jwt") (not $auth.token.privateKey.existingSecret) (not (regexMatch "^[RP]S" $auth.token.signMethod)) -}}
{{- fail (printf "auth.token.signMethod %s needs a key in auth.token.privateKey.existingSecret" $auth.token.signMethod) -}}
{{- end -}}

{{- if and (not $hasAuth) (or $rbac.users $rbac.roles) -}}
{{- fail "auth.rbac.users and roles need auth.rbac.create=true" -}}
{{- end -}}
{{- $roles := list "root" }}{{ $names := list "root" -}}
{{- range $rbac.roles }}{{ $roles = append $roles .name }}{{ end -}}
{{- if has (include "retcd.markerRole" .) $roles -}}
{{- fail (printf "auth.rbac.roles: the chart marks its users with the role %s. Choose another name" (include "retcd.markerRole" .)) -}}
{{- end -}}
{{- range $user := $rbac.users -}}
{{- if has .name $names }}{{ fail (printf "auth.rbac.users: the user %s exists already" .name) }}{{ end -}}
{{- $names = append $names .name -}}
{{- if gt (list .password .existingSecret .noPassword | compact | len) 1 -}}
{{- fail (printf "auth.rbac.users: give %s only one of password, existingSecret and noPassword" .name) -}}
{{- end -}}
{{- if not (or .existingSecret .noPassword (regexMatch "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$" .name)) -}}
{{- fail (printf "auth.rbac.users: %q cannot be part of the name of a Secret: give it an existingSecret" .name) -}}
{{- end -}}
{{- range .roles }}{{ if not (has . $roles) -}}
{{- fail (printf "auth.rbac.users: %s has the role %s, which is not in auth.rbac.roles" $user.name .) -}}
{{- end }}{{ end -}}
{{- end -}}

{{- if and (not $backup.url) (or $backup.existingClaim $backup.credentialsSecret $backup.keySecret) -}}
{{- fail "there is no backup without backup.url: set it, or remove the other values under backup" -}}
{{- end -}}
{{- include "retcd.checkBackupKey" . -}}
{{- include "retcd.checkDirectory" (list . "backup" $backup.url $backup.existingClaim) -}}
{{- include "retcd.checkDirectory" (list . "restore" $restore.from ($restore.existingClaim | default $backup.existingClaim)) -}}
{{- $moments := list $restore.toRevision $restore.toTime $restore.beforeDelete | compact -}}
{{- if gt (len $moments) 1 }}{{ fail "choose one of restore.toRevision, toTime and beforeDelete" }}{{ end -}}
{{- if and (or $moments $restore.cluster $restore.existingClaim) (not $restore.from) }}{{ fail "nothing is restored without restore.from" }}{{ end -}}
{{- if and $snapshot.enabled $restore.from }}{{ fail "choose one of restore.from and startFromSnapshot" }}{{ end -}}
{{- if and $snapshot.enabled (not (and $snapshot.existingClaim $snapshot.snapshotFilename)) -}}
{{- fail "startFromSnapshot needs existingClaim and snapshotFilename" -}}
{{- end -}}
{{- if and (include "retcd.restoreSource" .) (not .Values.persistence.enabled) }}{{ fail "a restore needs persistence.enabled=true" }}{{ end -}}

{{- if not (or .Values.readinessProbe.enabled .Values.customReadinessProbe) -}}
{{- fail "readinessProbe.enabled=false would let an upgrade stop all members at once" -}}
{{- end -}}
{{- if ne (dig "rollingUpdate" "maxUnavailable" 1 .Values.updateStrategy | toString) "1" -}}
{{- fail "updateStrategy.rollingUpdate.maxUnavailable must be 1: members restart one after the other" -}}
{{- end -}}
{{- with .Values.pdb }}{{ if and .create (gt $size 1) -}}
{{- if and .minAvailable .maxUnavailable }}{{ fail "choose one of pdb.minAvailable and maxUnavailable" }}{{ end -}}
{{- $given := .minAvailable | default .maxUnavailable | default 1 | toString -}}
{{- $pods := hasSuffix "%" $given | ternary (div (add (mul (trimSuffix "%" $given) $size) 99) 100) (int64 $given) -}}
{{- if le (empty .minAvailable | ternary (sub $size $pods) $pods) (div $size 2) -}}
{{- fail (printf "pdb: with %s, evictions could leave no quorum of the %d members" $given $size) -}}
{{- end -}}
{{- end }}{{ end -}}
{{- if and .Values.metrics.podMonitor.enabled .Values.metrics.serviceMonitor.enabled -}}
{{- fail "choose one of metrics.podMonitor and serviceMonitor: both would count each member twice" -}}
{{- end -}}

{{- $reserved := "^ETCD_(NAME|DATA_DIR|EXCLUSIVE_DIR|AUTH_FILE|ARBITER|JOIN|CONFIG_FILE|FORCE_NEW_CLUSTER|ROOT_PASSWORD|DISCOVERY.*|INITIAL_CLUSTER(_STATE)?|INITIAL_ADVERTISE_PEER_URLS)$" -}}
{{- range .Values.extraEnvVars }}{{ if regexMatch $reserved .name -}}
{{- fail (printf "extraEnvVars: remove %s. The chart decides on membership, data directory and users" .name) -}}
{{- end }}{{ end -}}
{{- end }}

{{/*
With passwords, TLS for clients is the user's choice. Plain text as a default would leak them, and
TLS would cut off the clients of an existing release.
*/}}
{{- define "retcd.checkClientTls" -}}
{{- if include "retcd.hasAuth" . -}}
{{- $choice := .Values.auth.client.secureTransport -}}
{{- $advice := "Set it to true for TLS, or to false to send passwords in plain text. To keep the clients of an existing release connected, keep its setting, which is false unless you chose true" -}}
{{- if not (kindIs "bool" $choice) -}}
{{- fail (printf "with authentication, auth.client.secureTransport has no default. %s" $advice) -}}
{{- end -}}
{{- /* Helm merges defaults into the values, so an older chart's `false` looks like a choice. */ -}}
{{- if not (or $choice .Values.defaultsVersion) -}}
{{- fail (printf "--reuse-values keeps an older chart's default for auth.client.secureTransport, so use --reset-then-reuse-values or --values instead. %s" $advice) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{/* An encrypted member does not start if its backup has no key. Refuse before pods restart. */}}
{{- define "retcd.checkBackupKey" -}}
{{- $settings := include "retcd.settings" . | fromYaml -}}
{{- range .Values.extraEnvVars }}{{ $_ := set $settings .name (or .value .valueFrom) }}{{ end -}}
{{- $isEncrypted := or $settings.ETCD_ENCRYPTION_KEY_FILE $settings.ETCD_ENCRYPTION_KEY_COMMAND -}}
{{- if and $isEncrypted $settings.ETCD_BACKUP_URL (not (or $settings.ETCD_BACKUP_KEY_FILE .Values.extraEnvVarsSecret .Values.extraEnvVarsCM)) -}}
{{- fail "with encryption at rest, the backup needs its own key: set backup.keySecret. For a backup in plain text, add {name: ETCD_BACKUP_KEY_FILE, value: none} to extraEnvVars" -}}
{{- end -}}
{{- end }}

{{/* (list $ SECTION URL CLAIM): a backup in a directory must be on a volume of its own. */}}
{{- define "retcd.checkDirectory" -}}
{{- $url := index . 2 }}{{ $mounts := list -}}
{{- if last . }}{{ $mounts = list "/backup" }}{{ end -}}
{{- range (first .).Values.extraVolumeMounts }}{{ $mounts = append $mounts (trimSuffix "/" .mountPath) }}{{ end -}}
{{- $isMounted := false -}}
{{- range $mounts }}{{ if hasPrefix (print . "/") (print (trimPrefix "file://" $url) "/") }}{{ $isMounted = true }}{{ end }}{{ end -}}
{{- if and $url (not $isMounted) (or (hasPrefix "file://" $url) (not (contains "://" $url))) -}}
{{- fail (printf "%s: the directory %s is on no volume. Set %s.existingClaim, which appears as /backup" (index . 1) $url (index . 1)) -}}
{{- end -}}
{{- end }}
