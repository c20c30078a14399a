from protocol.settings.key_groups import KeyGroups

def generation() -> int:
    """Return how many times the key group rules have changed. Forked processes inherit it."""

def change_groups(groups: KeyGroups, generation: int) -> None:
    """Activate the rules `groups`, and set the change count to `generation`.

    A `generation` of 0 also discards the record of earlier changes.
    """

def begin_relinking(groups: KeyGroups, generation: int) -> None:
    """Call `change_groups` in a shard whose keys have yet to be moved to their new slots.

    The previous rules are kept for lookups until `end_relinking`.
    """

def end_relinking() -> None:
    """Record that every key has been moved to its slot under the active key group rules."""
