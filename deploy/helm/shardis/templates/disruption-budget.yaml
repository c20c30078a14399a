apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "shardis.name" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "shardis.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "shardis.serverLabels" . | nindent 6 }}
