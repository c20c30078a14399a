from shards.keyspace.keyspace import Keyspace

def expire_fields(keyspace: Keyspace, budget_us: int) -> bool:
    """Delete expired hash fields for about this long (0: no limit); True if time ran out."""

def expired_fields() -> int:
    """How many fields have expired in this process."""

def hashes_with_field_ttls(keyspace: Keyspace, logical: int) -> int:
    """How many hashes of a database have a field with a TTL. O(1)"""

def has_field_ttls(keyspace: Keyspace) -> bool:
    """Whether any database has a hash field with a TTL. O(databases)"""
