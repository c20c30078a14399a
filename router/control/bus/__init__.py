"""Connects the router to the process that speaks the Redis Cluster bus protocol.

Imported only with `cluster-member server`, which makes the whole server one cluster node.
"""
