# Points deploy/docker/compose.yaml at the image that is being tried, and frees the host's port.
services:
  shardis:
    image: ${IMAGE:?}
    ports: !reset []
