"""Implements continuous backup (`shardctl backup --follow`).

The follower is a process that connects like a replica, and copies a server's snapshots and
replication stream to an archive in a directory or in S3.
"""
