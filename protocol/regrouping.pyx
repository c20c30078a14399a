"""See regrouping.pxd."""

from libc.string cimport memset

from protocol.slot_rules cimport compile_rules

from protocol.slots import active_groups, use_groups

cdef Changes changes


def generation() -> int:
    """How often the key groups have changed. Forked processes inherit it."""
    return changes.generation


def change_groups(groups, uint32_t generation) -> None:
    """Switch to the rules of this generation. Generation 0 forgets all changes."""
    for rule in set(groups.rules) ^ set(active_groups().rules):
        changes.touched[rule.prefix[0]] = True
    use_groups(groups)
    changes.generation = generation
    if not generation:
        memset(&changes, 0, sizeof(changes))


def begin_relinking(groups, uint32_t generation) -> None:
    """`change_groups` for the shard, whose entries stay where they are for now."""
    if changes.relinking or not generation:
        raise ValueError("the previous change of the key groups is not complete")
    compile_rules(&changes.former, active_groups())
    change_groups(groups, generation)
    changes.relinking = True


def end_relinking() -> None:
    """All entries are in their slots under the active rules."""
    changes.relinking = False
