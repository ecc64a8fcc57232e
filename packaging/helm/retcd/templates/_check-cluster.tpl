{{/* Refuses changes that would harm what is installed. Without access to the cluster nothing is found, and nothing refused. */}}
{{- define "retcd.checkCluster" -}}
{{- if include "retcd.canLookUp" . -}}
{{- $fullname := include "retcd.fullname" . }}{{ $namespace := .Release.Namespace }}{{ $size := int .Values.replicaCount -}}
{{- $set := lookup "apps/v1" "StatefulSet" $namespace $fullname -}}
{{- $record := lookup "v1" "ConfigMap" $namespace (printf "%s-members" $fullname) | dig "metadata" "annotations" dict -}}
{{- $oldSize := get $record "retcd/size" | default $size | int -}}
{{- $source := include "retcd.restoreSource" . }}{{ $peerUrl := include "retcd.peerUrlPattern" . -}}
{{- $foreign := "belongs to another chart. Save a snapshot, and install a release with another name and startFromSnapshot" -}}

{{- if and $set (not (dig "metadata" "annotations" "retcd/pod-checksum" "" $set)) -}}
{{- fail (printf "the StatefulSet %s %s" $fullname $foreign) -}}
{{- end -}}

{{- $peerUrls := list (get $record "retcd/peer-url") }}{{ $hasClaims := false -}}
{{- range $ordinal := until 5 -}}
{{- $name := include "retcd.claimName" (list $ $ordinal) -}}
{{- with lookup "v1" "PersistentVolumeClaim" $namespace $name -}}
{{- $hasClaims = true -}}
{{- $peerUrls = append $peerUrls (dig "metadata" "annotations" "retcd/peer-url" "" .) -}}
{{- /* An installed release asks only about the claims that it begins to use. */ -}}
{{- $isNew := or (not (get $record "retcd/size")) (and (ge $ordinal $oldSize) (lt $ordinal $size)) -}}
{{- if and $isNew (not (include "retcd.isOwnClaim" .)) -}}
{{- fail (printf "the claim %s %s. If you have made the claim for this release, label it app.kubernetes.io/component=member" $name $foreign) -}}
{{- end -}}
{{- /* That of pod 0 may be left from a restore that has failed. etcdutl refuses it if it has data. */ -}}
{{- if and $source $.Release.IsInstall (gt $ordinal 0) -}}
{{- fail (printf "a restore needs new volumes, but the claim %s exists: choose another name for the release, or delete the old claims" $name) -}}
{{- end -}}
{{- $isOurs := dig "metadata" "annotations" "retcd/peer-url" "" . -}}
{{- if and $isOurs $.Release.IsInstall (ge $ordinal $size) -}}
{{- fail (printf "the claim %s is that of a larger cluster: install with its replicaCount, and scale down afterwards" $name) -}}
{{- end -}}
{{- /* Without a ready member, the claim may be what the majority lacks. */ -}}
{{- if and $isOurs (ge $ordinal $oldSize) (lt $ordinal $size) (dig "status" "readyReplicas" 0 $set) -}}
{{- fail (printf "the claim %s is that of a removed member, which cannot start again: kubectl --namespace %s delete pvc %s" $name $namespace $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range without (compact $peerUrls) $peerUrl -}}
{{- fail (printf "the members know each other as %s, not as %s: auth.peer.secureTransport, containerPorts.peer and clusterDomain cannot change. Restore a backup into a new release" . $peerUrl) -}}
{{- end -}}

{{- if and .Release.IsInstall (not $hasClaims) (not $source) (lookup "v1" "ConfigMap" $namespace (printf "%s-founded" $fullname)) -}}
{{- fail (printf "an earlier release forbids a new cluster. To start an empty one: kubectl --namespace %s delete configmap %s-founded" $namespace $fullname) -}}
{{- end -}}
{{- if and $source .Release.IsUpgrade (ne $source (get $record "retcd/restored-from")) -}}
{{- fail "only `helm install` restores: uninstall this release first, or choose another name" -}}
{{- end -}}
{{- if and (lt $size $oldSize) (not .Values.preUpgradeJob.enabled) -}}
{{- fail "scaling down needs preUpgradeJob.enabled=true, which removes the members" -}}
{{- end -}}
{{- /* After an upgrade that failed, the StatefulSet may still have its earlier size. */ -}}
{{- $isShrinking := and (lt $size $oldSize) (lt $size (dig "spec" "replicas" $oldSize $set | default $oldSize | int)) -}}
{{- if and $isShrinking (ne (dig "metadata" "annotations" "retcd/values-checksum" "" $set) (include "retcd.valuesChecksum" .)) -}}
{{- fail (printf "scale down in an upgrade of its own: members are removed before Kubernetes can reject other changes. First upgrade with replicaCount=%d, then change only that value" $oldSize) -}}
{{- end -}}

{{- $admin := include "retcd.users" . | fromYamlArray | first -}}
{{- if and (include "retcd.hasAuth" .) $admin.isOwn -}}
{{- $old := lookup "v1" "Secret" $namespace $admin.secret | dig "data" $admin.key "" | b64dec -}}
{{- if and $old $admin.password (ne $old $admin.password) (or $hasClaims $set) -}}
{{- fail (printf "auth.rbac.rootPassword is not the one in the Secret %s. To change it, run `etcdctl user passwd root`, delete that Secret, and try again" $admin.secret) -}}
{{- end -}}
{{- if and .Release.IsInstall $source (not $old) (not $admin.password) -}}
{{- fail "users are restored, too: give root's password as auth.rbac.rootPassword or existingSecret. If the old cluster had none, choose one" -}}
{{- end -}}
{{- end -}}

{{- if and $set (not .Values.allowUnsafeRestart) }}{{ include "retcd.checkRestart" (list . $set (min $size $oldSize | int)) }}{{ end -}}
{{- end -}}
{{- end }}

{{/*
(list $ STATEFULSET SIZE): Kubernetes restarts pods from the highest ordinal down, and does not look at the lower ones. So it would stop a
ready member although the majority depends on it. If there is no majority anyway, the upgrade may be the repair.
*/}}
{{- define "retcd.checkRestart" -}}
{{- $root := first . }}{{ $set := index . 1 }}{{ $size := last . -}}
{{- $isChanged := ne (get $set.metadata.annotations "retcd/pod-checksum") (include "retcd.memberPod" $root | sha256sum) -}}
{{- if and $isChanged (gt $size 1) (ne $root.Values.updateStrategy.type "OnDelete") -}}
{{- $ready := list -}}
{{- range $ordinal := until $size -}}
{{- $pod := lookup "v1" "Pod" $root.Release.Namespace (printf "%s-%d" $set.metadata.name $ordinal) -}}
{{- range dig "status" "conditions" list $pod -}}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $ready = append $ready $ordinal }}{{ end -}}
{{- end -}}
{{- end -}}
{{- if and (eq (len $ready) (div $size 2 | add1 | int)) (has (sub $size 1 | int) $ready) -}}
{{- fail (printf "only %d of %d members are ready, so restarting one would lose quorum. Wait for the others, or set allowUnsafeRestart=true" (len $ready) $size) -}}
{{- end -}}
{{- end -}}
{{- end }}
