"""Implements continuous backup (`shardctl backup --follow`).

The backup process connects to a server as a replica would. It copies the snapshots and the
replication stream to a directory or to S3. The code uses these terms:

    follower   the backup process
    archive    the stored backup
    segment    a stored piece of the replication stream
    pack       several segments, merged into one object
    mark       a time and the replication offset at that time, so that a restore can stop there
"""
