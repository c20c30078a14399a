"""The election rules of min-sync-replicas, shared by servers and sentinels. No I/O."""
