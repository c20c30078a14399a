{{- range $suffix, $port := dict "" "primary" "-read" "server" }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "shardis.name" $ }}{{ $suffix }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "shardis.labels" $ | nindent 4 }}
  annotations: {{ toJson $.Values.service.annotations }}
spec:
  type: {{ $.Values.service.type }}
  selector:
    {{- include "shardis.serverLabels" $ | nindent 4 }}
  ports:
    - {name: redis, port: 6379, targetPort: {{ $port }}}
{{- end }}
{{- range until 3 }}
---
# Sentinel identifies members by IP address. Pod addresses get reused, but a Service's is stable.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "shardis.name" $ }}-{{ . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "shardis.labels" $ | nindent 4 }}
spec:
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ include "shardis.name" $ }}-{{ . }}
  ports:
    - {name: primary, port: 6379}
    - {name: server, port: 6380}
    - {name: sentinel, port: 26379}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "shardis.name" $ }}-headless
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "shardis.labels" $ | nindent 4 }}
    app.kubernetes.io/component: server
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "shardis.serverLabels" . | nindent 4 }}
  {{- if .Values.metrics.enabled }}
  ports:
    - {name: metrics, port: 8379}
  {{- end }}
