# kubectl apply -f deploy/kubernetes/shardis.yaml
#
# One server with a persistent volume; clients use redis://shardis:6379. Extra replicas would be
# independent servers with separate data, so scale by adding CPUs.
apiVersion: v1
kind: ConfigMap
metadata:
  name: shardis
data:
  shardis.conf: |
    bind * -::*
    protected-mode no
    dir /data
    appendonly yes
    # Derive maxmemory from the container's limit.
    maxmemory-auto yes
---
apiVersion: v1
kind: Service
metadata:
  name: shardis
spec:
  selector: {app: shardis}
  ports:
    - {name: redis, port: 6379}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: shardis
spec:
  serviceName: shardis
  replicas: 1
  selector:
    matchLabels: {app: shardis}
  template:
    metadata:
      labels: {app: shardis}
    spec:
      # On SIGTERM the server finishes in-flight commands and saves its data.
      terminationGracePeriodSeconds: 300
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        fsGroup: 999
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: shardis
          image: shardis # build deploy/docker/Dockerfile and push it to your registry
          env:
            - {name: SHARDIS_UMASK, value: "027"} # the fsGroup may read the files
          ports:
            - {name: redis, containerPort: 6379}
          resources:
            # Use whole CPUs: the limit sets the default numbers of shards and workers.
            requests: {cpu: "2", memory: 4Gi}
            limits: {cpu: "2", memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          # Allow up to 30 minutes to load the dataset. A damaged server passes, but is not ready.
          startupProbe:
            exec: {command: [answers, --started]}
            periodSeconds: 2
            failureThreshold: 900
          # Route traffic only while the server is serving.
          readinessProbe:
            exec: {command: [answers]}
            periodSeconds: 5
            timeoutSeconds: 5
          # Restart the container only if the port is closed. The server restarts dead shards itself.
          livenessProbe:
            tcpSocket: {port: redis}
            periodSeconds: 10
            failureThreshold: 6
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: configuration, mountPath: /etc/shardis}
            - {name: sockets, mountPath: /tmp}
      volumes:
        - name: configuration
          configMap: {name: shardis}
        - name: sockets
          emptyDir: {medium: Memory, sizeLimit: 16Mi}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
