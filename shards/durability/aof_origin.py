"""Decides whether to replay an AOF's JSON commands as Redis or as shardis would run them.

The two interpret some JSON paths differently. After a base file of Redis, the commands are Redis's
up to the first comment other than a timestamp, which shardis logs before it appends any.

That comment also says how they were first replayed. Releases up to 0.10.0 used their own rules, and
later writes build on that result, so such an AOF keeps those rules.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from persistence.aof.backup import mapped
from persistence.aof.parts import first_comment
from protocol.settings.json_rules import (
    ALL_RULES,
    SHARDIS_0_2,
    UNCERTAIN_SHIFT,
    UNKNOWN_RESULT,
    rules_of_release,
)
from protocol.version import REDIS_VERSION
from shards.views.field_expiry import has_field_ttls

if TYPE_CHECKING:
    from persistence.rdb.loader import RdbLoader
    from shards.keyspace.keyspace import Keyspace

TAKEN_OVER: Final = b"#SHARDIS redis-rules"
"""Ends the commands of Redis, and says that they were replayed with its rules."""
WITHOUT_REDIS: Final = (
    ". Otherwise add the line #SHARDIS to the end of the AOF's last file, which replays it with "
    "the path rules of shardis, and check that document"
)
OWN_VERSIONS: Final = frozenset({b"7.2.6", b"7.4.0", REDIS_VERSION.encode()})
"""The `redis-ver` values that shardis has written. Some of its files have no `shardis-` field."""
OWN_RDB_VERSION: Final = 11
"""The RDB version that shardis writes unless there are field TTLs. Redis 7.4 always writes 12."""
VERSION: Final = re.compile(rb"(\d{1,3})\.(\d{1,2})\d?\.")


def json_rules_after(base: RdbLoader, keyspace: Keyspace, files: Sequence[Path]) -> int:
    """Return the protocol/settings/json_rules flags for replaying what follows an AOF's `base`.

    `base` has loaded the beginning of the first of `files` into `keyspace`. Raises OSError.
    """
    aux = dict(base.aux)
    version = aux.get(b"redis-ver", b"")
    may_be_own = version in OWN_VERSIONS and (
        base.version <= OWN_RDB_VERSION
        or has_field_ttls(keyspace)
        or any(name.startswith(b"shardis-") for name in aux)
    )
    if may_be_own or not (found := VERSION.match(version)):
        return SHARDIS_0_2
    theirs = rules_of_release(int(found[1]), int(found[2]))
    if _takeover(files, base.position) in (None, TAKEN_OVER):
        return theirs | SHARDIS_0_2 << UNCERTAIN_SHIFT
    return SHARDIS_0_2 | (theirs & ALL_RULES) << UNCERTAIN_SHIFT | theirs & ~ALL_RULES


def _takeover(files: Sequence[Path], start: int) -> bytes | None:
    """Return the first comment that shardis has logged after offset `start` of the first file."""
    for path in files:
        with mapped(path) as data, memoryview(data)[start:] as commands:
            if comment := first_comment(commands):
                return comment
        start = 0
    return None


def with_advice(reason: str) -> str:
    """Add a remedy to the `reason` why a replay has stopped, if that is a JSON path."""
    return reason + WITHOUT_REDIS * reason.startswith(UNKNOWN_RESULT.decode())
