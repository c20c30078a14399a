"""Keeps ACL users, settings and scripts the same on all servers of a sentinel group.

See "Shared configuration" in docs/internals/replication.md.
"""
