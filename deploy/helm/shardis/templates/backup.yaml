{{- $backup := .Values.backup }}
{{- if $backup.destination }}
{{- if and (hasPrefix "/" $backup.destination) (not $backup.existingClaim) }}
{{- fail "a backup to a directory needs backup.existingClaim" }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "shardis.name" $ }}-backup
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "shardis.labels" $ | nindent 4 }}
spec:
  replicas: 1
  # Overlapping followers are safe, but may not be able to share a volume.
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "shardis.labels" . | nindent 6 }}
      app.kubernetes.io/component: backup
  template:
    metadata:
      labels: {{ include "shardis.podLabels" (list . "backup") }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "shardis.pod" . | nindent 6 }}
      {{- with $backup.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      containers:
        - name: backup
          {{- include "shardis.container" . | nindent 10 }}
          command: [entrypoint, shardctl, backup, --follow, {{ quote $backup.destination }}]
          args:
            - --retention={{ $backup.retention }}
            - --snapshot-every={{ $backup.snapshotEvery }}
            - --spool=/data/spool
            - --spool-size={{ $backup.spoolSize }}
            {{- if .Values.tls.existingSecret }}
            - --tls
            - --cacert=/tls/ca.crt
            - --cert=/tls/tls.crt
            - --key=/tls/tls.key
            {{- end }}
          env:
            {{- include "shardis.passwordEnv" . | nindent 12 }}
            - {name: SHARDIS_UMASK, value: "027"}  # other pods read the backup through fsGroup
            - {name: SHARDCTL_HOST, value: {{ include "shardis.host" . }}}
          {{- with $backup.existingSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          resources: {{ toJson $backup.resources }}
          volumeMounts:
            - {name: spool, mountPath: /data}
            {{- if $backup.existingClaim }}
            - {name: backup, mountPath: /backup}
            {{- end }}
            {{- include "shardis.mounts" . | nindent 12 }}
      volumes:
        - {name: spool, emptyDir: {}}
        {{- with $backup.existingClaim }}
        - {name: backup, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
        {{- include "shardis.volumes" . | nindent 8 }}
{{- end }}
