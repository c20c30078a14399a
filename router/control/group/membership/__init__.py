"""Runs this server as a member of a sentinel group: a primary and replicas under Sentinel.

Unlike Redis, such a server also queries the sentinels itself. This package uses their replies to:

- decide whether the server starts as the primary or as a replica;
- detect that the server is cut off from the group;
- pause writes that a failover could lose, and hand the primary role to a replica.
"""
