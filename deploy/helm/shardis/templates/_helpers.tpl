{{/* Kubernetes appends an 11-character revision to a StatefulSet's name, within a limit of 63. */}}
{{- define "shardis.name" -}}
{{- $name := .Release.Name -}}
{{- if not (contains .Chart.Name $name) }}{{ $name = printf "%s-%s" $name .Chart.Name }}{{ end -}}
{{- $name | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "shardis.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "shardis.host" -}}
{{ include "shardis.name" . }}.{{ include "shardis.domain" . }}
{{- end }}

{{- define "shardis.secret" -}}
{{ .Values.auth.existingSecret | default (include "shardis.name" .) }}
{{- end }}

{{/* Takes the root context, and "readonly", "metrics" or "" for the main password. */}}
{{- define "shardis.passwordKey" -}}
{{- $auth := (first .).Values.auth -}}
{{- $user := last . -}}
{{- $usual := printf "%s-password" $user | trimPrefix "-" -}}
{{- $value := ternary "passwordKey" (printf "%sPasswordKey" $user) (empty $user) -}}
{{- $key := get $auth $value | default $usual -}}
{{- if and (ne $key $usual) (not $auth.existingSecret) -}}
{{- fail (printf "auth.%s needs auth.existingSecret" $value) -}}
{{- end -}}
{{ $key }}
{{- end }}

{{- define "shardis.labels" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "shardis.serverLabels" -}}
{{ include "shardis.labels" . }}
app.kubernetes.io/component: server
{{- end }}

{{/* Takes the root context and a component. The labels that selectors use cannot be overridden. */}}
{{- define "shardis.podLabels" -}}
{{- $own := include "shardis.labels" (first .) | fromYaml -}}
{{- $_ := set $own "app.kubernetes.io/component" (last .) -}}
{{ merge $own ((first .).Values.podLabels | default dict) | toJson }}
{{- end }}

{{- define "shardis.pod" -}}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{- define "shardis.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
workingDir: /data
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "shardis.mounts" -}}
- {name: tmp, mountPath: /tmp}
{{- if .Values.tls.existingSecret }}
- {name: tls, mountPath: /tls, readOnly: true}
{{- end }}
{{- end }}

{{- define "shardis.volumes" -}}
- {name: tmp, emptyDir: {}}
{{- with .Values.tls.existingSecret }}
- {name: tls, secret: {secretName: {{ quote . }}}}
{{- end }}
{{- end }}

{{- define "shardis.passwordEnv" -}}
- name: SHARDCTL_PASSWORD
  valueFrom:
    secretKeyRef:
      name: {{ include "shardis.secret" . | quote }}
      key: {{ include "shardis.passwordKey" (list . "") | quote }}
{{- end }}

{{/* The image's group-member script turns these into a config file. */}}
{{- define "shardis.memberEnv" -}}
{{- $name := include "shardis.name" . -}}
{{- $domain := include "shardis.domain" . -}}
{{- $hosts := list -}}
{{- range until 3 }}{{ $hosts = append $hosts (printf "%s-%d.%s" $name . $domain) }}{{ end -}}
{{ include "shardis.passwordEnv" . }}
- name: POD_NAME
  valueFrom:
    fieldRef: {fieldPath: metadata.name}
- {name: SHARDIS_HOST, value: "$(POD_NAME).{{ $domain }}"}
- {name: SHARDIS_GROUP, value: "{{ $name }}.{{ .Release.Namespace }}"}
- {name: SHARDIS_SERVERS, value: {{ join " " $hosts | quote }}}
- {name: SHARDIS_SENTINELS, value: {{ join " " $hosts | quote }}}
{{- if .Values.tls.existingSecret }}
- {name: SHARDIS_TLS_DIR, value: /tls}
{{- else if .Values.tls.authClients }}
{{- fail "tls.authClients needs tls.existingSecret" }}
{{- end }}
{{- end }}
