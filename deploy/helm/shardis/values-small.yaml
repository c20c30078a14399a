# Three servers of 512 MB, on any number of nodes. Each holds about 250 MB of data.
#   helm install shardis deploy/helm/shardis --values deploy/helm/shardis/values-small.yaml
resources:
  requests: {cpu: 100m, memory: 512Mi}
  limits: {cpu: "1", memory: 512Mi}
replBacklogSize: 8mb

persistence:
  size: 4Gi

sentinel:
  resources:
    requests: {cpu: 25m, memory: 64Mi}
    limits: {cpu: "1", memory: 128Mi}

# The pods spread over as many nodes as there are. Two on one node can fail together, which stops
# writes until one of them is back.
antiAffinity: preferred
