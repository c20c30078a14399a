"""Requests from a replica's replicator to the router (router/control/replication/sync_target)."""

from __future__ import annotations

from typing import Final, Literal, NotRequired, TypedDict

ADMIT: Final = "admit-primary"
"""May the link follow this primary? See router/control/sentinels/elections.py."""

Step = Literal[
    "is-empty", "begin", "flush", "progress", "commit", "abort", "fsync", "has-aof-error", "damage"
]


class ResyncRequest(TypedDict):
    op: Literal["resync"]
    step: Step
    serves_reads: NotRequired[bool]  # begin
    libraries: NotRequired[list[bytes]]  # commit
    path: NotRequired[str]  # commit: the RDB file to keep as the snapshot, or ""
    loaded_bytes: NotRequired[int]  # progress
    total_bytes: NotRequired[int]  # progress; 0: unknown


class ResyncAnswer(TypedDict):
    error: str
    result: bool  # is-empty, fsync, has-aof-error
