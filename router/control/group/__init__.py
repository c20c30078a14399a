"""The ACL users, settings and scripts that the members of a group share.

See "Shared configuration" in docs/internals/replication.md.
"""
