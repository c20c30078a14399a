{{- if not .Values.auth.existingSecret }}
{{- $old := (lookup "v1" "Secret" .Release.Namespace (include "shardis.name" .)).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "shardis.name" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "shardis.labels" $ | nindent 4 }}
  annotations:
    # Like the volumes, the passwords survive an uninstall.
    helm.sh/resource-policy: keep
data:
  {{- range list "password" "readonly-password" "metrics-password" }}
  {{ . }}: {{ get $old . | default (randAlphaNum 32 | b64enc) | quote }}
  {{- end }}
{{- end }}
