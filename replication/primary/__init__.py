"""Serves replicas, whether this server is a primary or itself a replica (chained replication)."""
