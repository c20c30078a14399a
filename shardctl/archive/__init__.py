"""Continuous backup: the follower, and the archive of snapshots and writes that it keeps."""
