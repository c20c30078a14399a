from shards.keyspace.keyspace import Keyspace

def expire_fields(keyspace: Keyspace, budget_us: int) -> bool:
    """Delete expired hash fields for about `budget_us` microseconds (0: no limit).

    Return True if the time ran out.
    """

def expired_fields() -> int:
    """Return the number of hash fields that have expired in this process."""

def hashes_with_field_ttls(keyspace: Keyspace, logical: int) -> int:
    """Return the number of hashes in database `logical` that have a field with a TTL. O(1)"""

def has_field_ttls(keyspace: Keyspace) -> bool:
    """Whether any database has a hash field with a TTL. O(databases)"""
