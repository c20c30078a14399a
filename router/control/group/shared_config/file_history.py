"""Records in the ledger what the members' files have said about each user. No I/O.

A member on a new volume cannot compare its file with the previous one, so the group does. A
property that was in no file, and is now in all, has been edited into every one of them.
"""

from __future__ import annotations

import json
from typing import Final

from router.control.group.shared_config.ledger import EXISTS, HISTORY, WEAK, Entry, Ledger
from router.control.group.shared_config.users import RULES, YES, Facets

Pairs = set[tuple[str, str]]
History = dict[tuple[str, str], str]
"""The state of each (facet, value). Those that are FORMER come first, from oldest to newest."""

ARRIVING: Final = "arriving"  # it was in no file, and has yet to reach all
PRESENT: Final = "present"
FORMER: Final = "former"  # permissions that have left all files, but may still be in a template
FORMER_MAX: Final = 16
"""How many former permissions of a user are kept. Each ACL SAVE after a command can add one."""


def names(ledger: Ledger) -> list[str]:
    return [key.removeprefix(HISTORY) for key in ledger.entries if key.startswith(HISTORY)]


def read(ledger: Ledger, name: str) -> History | None:
    """Return a user's history, or None if the group has no valid one."""
    try:
        rows = json.loads(ledger.entries[HISTORY + name].value)
        return {(str(facet), str(value)): str(state) for facet, value, state in rows}
    except KeyError, RecursionError, TypeError, ValueError:
        return None


def observe(ledger: Ledger, name: str, anywhere: Pairs, common: Pairs) -> tuple[Facets, list[str]]:
    """Record what is in any file and in all files now.

    Return (the facets that have been edited into all files, the permissions that are forgotten).
    """
    old = read(ledger, name)
    if old is None:  # without a history, only a user that some files lack can be told to be new
        old = dict.fromkeys(anywhere, PRESENT) if (EXISTS, YES) in common else {}
    arriving = {pair for pair in anywhere if old.get(pair) != PRESENT}
    former = [pair for pair in old if pair[0] == RULES and pair not in anywhere]
    new = dict.fromkeys(former[-FORMER_MAX:], FORMER)
    new |= {x: ARRIVING if x in arriving and x not in common else PRESENT for x in sorted(anywhere)}
    if new != read(ledger, name):
        # Without a clock, every member writes the same entry.
        stamp, _ = ledger.entries.get(HISTORY + name, (WEAK, ""))
        ledger.keep_later(HISTORY + name, Entry(stamp + 1, _encode(new)))
    return dict(arriving & common), [rules for _, rules in former[:-FORMER_MAX]]


def note_command(ledger: Ledger, name: str, before: Facets, own: Pairs) -> Pairs:
    """Record that files with the user as it was `before` a command are older than that command.

    Otherwise an ACL SAVE on all members could look like an edit, and undo the next command. `own`
    is this member's file. Return all that the files have or had.
    """
    if (old := read(ledger, name)) is None:
        return own
    filed = own.union(pair for pair, state in old.items() if state != FORMER)
    if (new := old | dict.fromkeys(sorted(filed.intersection(before.items())), PRESENT)) != old:
        ledger.put(HISTORY + name, _encode(new))
    return own.union(old)


def _encode(history: History) -> str:
    return json.dumps([(*pair, state) for pair, state in history.items()])
