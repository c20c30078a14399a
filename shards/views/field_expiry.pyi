from shards.keyspace.keyspace import Keyspace

def expire_fields(keyspace: Keyspace, budget_us: int) -> bool:
    """Delete expired hash fields for about this long (0: no limit); True if time ran out."""

def expired_fields() -> int:
    """How many fields have expired in this process."""
