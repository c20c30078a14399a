{{- if and .Values.metrics.enabled .Values.metrics.serviceMonitor }}
# A ServiceMonitor can read a username only from a Secret.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "shardis.name" $ }}-metrics
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "shardis.labels" $ | nindent 4 }}
data:
  username: {{ b64enc "metrics" }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "shardis.name" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "shardis.labels" $ | nindent 4 }}
    {{- with .Values.metrics.serviceMonitorLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "shardis.serverLabels" . | nindent 6 }}
  endpoints:
    - port: metrics
      basicAuth:
        username: {name: {{ include "shardis.name" . }}-metrics, key: username}
        password:
          name: {{ include "shardis.secret" . | quote }}
          key: {{ include "shardis.passwordKey" (list . "metrics") | quote }}
      {{- with .Values.tls.existingSecret }}
      scheme: https
      tlsConfig:
        serverName: {{ include "shardis.host" $ }}
        ca:
          secret: {name: {{ quote . }}, key: ca.crt}
      {{- end }}
{{- end }}
