"""Names the state that a process keeps beside its directives, from `Boot.config` or DEBUG.

There is no such module at run time.
"""

from typing import Any, TypedDict

ProcessState = TypedDict(
    "ProcessState",
    {
        "client-pause": Any,
        "closing-slot": Any,
        "cluster-view": Any,
        "disable-deny-scripts": bool,
        "dropped-slots": Any,
        "has-replicator": bool,
        "held-slots": Any,
        "list-packed-threshold": int,
        "log-place": str,
        "monitored": bool,
        "open-slots": Any,
        "pinned-logs": Any,
        "refusals": Any,
        "renames": Any,
        "replication": Any,
        "replication-checkpoint": Any,
        "replication-next-start": Any,
        "restored": bool,
        "saved-in": Any,
        "users": Any,
    },
    total=False,
)
