"""shardctl migrate: moves the data of a running Redis or Valkey to this server."""
