"""Records one process's ACL denials, for ACL LOG and INFO.

As in Redis, repeats within a minute are merged into one entry.
"""

from __future__ import annotations

import time
from dataclasses import astuple, dataclass
from typing import TYPE_CHECKING, Any, Final

from sessions.acl.permissions import DENIED_CHANNEL, DENIED_COMMAND, DENIED_KEY

if TYPE_CHECKING:
    from sessions.stats.client_info import ClientInfo

DENIED_AUTH: Final = 3
DENIED_CERTIFICATE: Final = 5
REASONS: Final = {
    DENIED_COMMAND: "command",
    DENIED_KEY: "key",
    DENIED_AUTH: "auth",
    DENIED_CHANNEL: "channel",
    DENIED_CERTIFICATE: "tls-cert",
}
FIGURES: Final = {word: "denied_" + word.replace("-", "_") for word in REASONS.values()}
TOPLEVEL: Final = "toplevel"
MULTI: Final = "multi"
LUA: Final = "lua"
SIMILAR_NS: Final = 60_000_000_000
"""Similar denials within this interval are merged into one entry."""
LOOKED_AT: Final = 10
"""How many recent entries are searched for one that is similar to a new denial."""


@dataclass(slots=True)
class Denial:
    """One entry of the ACL log."""

    reason: str
    context: str  # TOPLEVEL, MULTI or LUA
    subject: bytes  # the command, key or channel
    user: bytes
    client: bytes  # the latest client, as a CLIENT LIST line
    first_ns: int
    last_ns: int
    count: int = 1
    number: int = 0  # its entry ID in the router's log

    def resembles(self, other: Denial) -> bool:
        return (
            self.subject == other.subject
            and self.reason == other.reason
            and self.context == other.context
            and self.user == other.user
            and abs(self.last_ns - other.last_ns) <= SIMILAR_NS
        )


def add(entries: list[Denial], new: Denial, most: int) -> bool:
    """Add `new` to an ACL log of at most `most` entries, and return whether it was appended.

    If a recent entry is similar, merge `new` into it, move it to the end, and return False.
    """
    for at in range(len(entries) - 1, max(-1, len(entries) - 1 - LOOKED_AT), -1):
        known = entries[at]
        if known.resembles(new):
            known.count += new.count
            known.client, known.last_ns = new.client, new.last_ns
            entries.append(entries.pop(at))
            return False
    entries.append(new)
    del entries[: max(0, len(entries) - most)]
    return True


class Denials:
    """Collects one process's ACL denials until the router fetches them, and counts them for INFO.

    `entries` has the latest `entries_max` (acllog-max-len) of them, oldest first.
    """

    def __init__(self) -> None:
        self.entries: list[Denial] = []
        self.entries_max = 128
        self.held: list[Denial] | None = None  # denials of a script that may be retried
        self.figures = dict.fromkeys(FIGURES.values(), 0)

    def note(
        self,
        reason: int,  # a key of REASONS
        context: str,  # TOPLEVEL, MULTI or LUA
        subject: bytes,
        user: bytes,
        client: ClientInfo | int,  # only the ID if the client is connected to another process
        command: str | None = None,  # shown as the client's last command
    ) -> None:
        """Record for ACL LOG that `user` was denied `subject`: a command, key or channel."""
        if isinstance(client, int):  # the router adds the other CLIENT LIST fields
            shown = b"id=%d cmd=%b user=%b" % (client, (command or "NULL").encode(), user)
        else:
            shown = client.describe(command)
        now = time.time_ns()
        new = Denial(REASONS[reason], context, subject, user, shown, now, now)
        if self.held is None:
            self.log(new)
        else:
            self.held.append(new)

    def log(self, new: Denial) -> None:
        self.figures[FIGURES[new.reason]] += 1
        add(self.entries, new, self.entries_max)

    def hold(self) -> None:
        """Buffer new ACL denials in `self.held` instead of logging them, until `settle` is called.

        If a script is rolled back and retried, its denials can then be discarded, not logged twice.
        """
        self.held = []

    def settle(self) -> None:
        held, self.held = self.held or [], None
        for one in held:
            self.log(one)

    def take(self) -> list[tuple[Any, ...]]:
        """Remove and return the ACL LOG entries recorded since the last call, as tuples."""
        taken, self.entries = self.entries, []
        return [astuple(entry) for entry in taken]

    def reset(self) -> None:
        """Reset the counters, for CONFIG RESETSTAT."""
        self.figures = dict.fromkeys(self.figures, 0)
