{{- include "shardis.requireSafeRollout" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "shardis.name" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "shardis.labels" $ | nindent 4 }}
spec:
  serviceName: {{ include "shardis.name" . }}-headless
  # The quorum and min-replicas-to-write assume three.
  replicas: 3
  # No pod is ready until a majority of the sentinels is running.
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ .Values.updateStrategy }}
    {{- if eq .Values.updateStrategy "RollingUpdate" }}
    # With the MaxUnavailableStatefulSet feature, the controller counts pods that are already down.
    rollingUpdate: {maxUnavailable: 1}
    {{- else }}
    rollingUpdate: null
    {{- end }}
  # Sentinels need up to 10 seconds to notice that a restarted replica is eligible again.
  # Before Kubernetes 1.34, a rollout under podManagementPolicy Parallel does not wait for this.
  minReadySeconds: 15
  selector:
    matchLabels:
      {{- include "shardis.serverLabels" . | nindent 6 }}
  template:
    metadata:
      labels: {{ include "shardis.podLabels" (list . "server") }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "shardis.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- $servers := dict "matchLabels" (include "shardis.serverLabels" . | fromYaml) }}
      {{- $term := dict "topologyKey" .Values.topologyKey "labelSelector" $servers }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ toJson $term }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - {weight: 100, podAffinityTerm: {{ toJson $term }}}
          {{- end }}
      initContainers:
        # A sidecar stops after the server, which needs it for the handover.
        - name: sentinel
          restartPolicy: Always
          {{- include "shardis.container" . | nindent 10 }}
          command: [group-member, sentinel]
          env:
            {{- include "shardis.memberEnv" . | nindent 12 }}
            - name: SHARDIS_CONFIG
              value: |
                tls-auth-clients {{ ternary "yes" "no" .Values.tls.authClients }}
                {{- .Values.sentinel.config | replace "$" "$$" | nindent 16 }}
          ports:
            - {name: sentinel, containerPort: 26379}
          resources: {{ toJson .Values.sentinel.resources }}
          livenessProbe:
            exec: {command: [answers, --alive, /tmp/sentinel.sock]}
            timeoutSeconds: 5
            failureThreshold: 6
          volumeMounts:
            - {name: sentinel, mountPath: /data}
            {{- include "shardis.mounts" . | nindent 12 }}
      containers:
        - name: server
          {{- include "shardis.container" . | nindent 10 }}
          command: [group-member, server]
          env:
            {{- include "shardis.memberEnv" . | nindent 12 }}
            {{- range list "readonly" "metrics" }}
            - name: SHARDIS_{{ upper . }}_PASSWORD
              valueFrom:
                secretKeyRef:
                  name: {{ include "shardis.secret" $ | quote }}
                  key: {{ include "shardis.passwordKey" (list $ .) | quote }}
                  optional: true
            {{- end }}
            - {name: SHARDCTL_PORT, value: "6380"}
            - {name: SHARDIS_MIN_SYNC_REPLICAS, value: {{ .Values.minSyncReplicas | default 0 | quote }}}
            - name: SHARDIS_CONFIG
              value: |
                {{- if .Values.maxmemory }}
                maxmemory {{ .Values.maxmemory }}
                {{- else }}
                maxmemory-auto yes
                {{- end }}
                repl-backlog-size {{ .Values.replBacklogSize | default "64mb" }}
                tls-auth-clients {{ ternary "yes" "no" .Values.tls.authClients }}
                {{- if .Values.metrics.enabled }}
                dashboard-port 8379
                dashboard-bind * -::*
                {{- end }}
                {{- .Values.config | replace "$" "$$" | nindent 16 }}
          ports:
            - {name: primary, containerPort: 6379}
            - {name: server, containerPort: 6380}
            {{- if .Values.metrics.enabled }}
            - {name: metrics, containerPort: 8379}
            {{- end }}
          resources: {{ toJson .Values.resources }}
          # Keep accepting connections until every node has removed this pod from the Services.
          lifecycle:
            preStop:
              exec: {command: [sleep, "5"]}
          # A restart does not help a server that is loading or waiting for its role.
          startupProbe:
            exec: {command: [answers, --alive, /tmp/server.sock]}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 900
          livenessProbe:
            exec: {command: [answers, --alive, /tmp/server.sock]}
            timeoutSeconds: 5
            failureThreshold: 12
          readinessProbe:
            exec: {command: [answers, --synced, /tmp/server.sock]}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- include "shardis.mounts" . | nindent 12 }}
      volumes:
        {{- include "shardis.volumes" . | nindent 8 }}
  # Sentinel has its own volume, so that it can still save its vote when the data volume is full.
  volumeClaimTemplates:
    {{- range $name, $size := dict "data" .Values.persistence.size "sentinel" .Values.persistence.sentinelSize }}
    - metadata: {name: {{ $name }}}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $.Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote $size }}}
    {{- end }}
