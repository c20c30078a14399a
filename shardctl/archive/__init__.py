"""Implements continuous backup (`shardctl backup --follow`).

The follower is a process that connects like a replica. It copies a server's snapshots and
replication stream to an archive, in a directory or in S3. The stream is stored in pieces called
segments, which are later merged into packs. A mark records the server's replication offset at some
time, so that a restore can stop at that time.
"""
