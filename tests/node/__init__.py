"""Tests a whole server as one Redis Cluster node: commands, clients and admin operations."""
