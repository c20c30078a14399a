from protocol.key_groups import KeyGroups

def generation() -> int:
    """How often the key groups have changed. Forked processes inherit it."""

def change_groups(groups: KeyGroups, generation: int) -> None:
    """Switch to the rules of this generation. Generation 0 forgets all changes."""

def begin_relinking(groups: KeyGroups, generation: int) -> None:
    """`change_groups` for the shard, whose entries stay where they are for now."""

def end_relinking() -> None:
    """All entries are in their slots under the active rules."""
