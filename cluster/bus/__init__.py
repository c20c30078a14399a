"""Implements the Redis Cluster bus, the protocol that cluster nodes speak to each other.

It runs with `cluster-member server`, where the whole server is one node of a Redis Cluster. See
docs/internals/cluster-bus.md.
"""
