"""Decides whether to replay an AOF's JSON commands as Redis or as shardis would run them.

The two interpret some JSON paths differently, so it matters which of them logged a command. That is
not always known. If Redis wrote the base file, shardis 0.3.0 or earlier may have appended commands
without marking where it took over.

In that case, a server that loads the AOF uses the shardis rules, so that it gets the same data as
on earlier starts. `shardctl import` uses Redis's rules. Both warn about any write for which the
choice matters.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from protocol.settings.json_rules import ALL_RULES, SHARDIS_0_2, UNCERTAIN_SHIFT, rules_of_release
from protocol.version import REDIS_VERSION
from shards.views.field_expiry import has_field_ttls

if TYPE_CHECKING:
    from persistence.rdb.loader import RdbLoader
    from shards.keyspace.keyspace import Keyspace

TAKEN_OVER: Final = b"#SHARDIS"
"""Marks where shardis began to append to an AOF from Redis, whose only comments are timestamps."""
OWN_VERSIONS: Final = frozenset({b"7.2.6", b"7.4.0", REDIS_VERSION.encode()})
"""The `redis-ver` values that shardis has written. Some of its files have no `shardis-` field."""
OWN_RDB_VERSION: Final = 11
"""The RDB version that shardis writes unless there are field TTLs. Redis 7.4 always writes 12."""
VERSION: Final = re.compile(rb"(\d{1,3})\.(\d{1,2})\d?\.")


def json_rules_after(base: RdbLoader, keyspace: Keyspace, *, is_import: bool = False) -> int:
    """Return the protocol/settings/json_rules flags for replaying what follows an AOF's `base`.

    The flags say whether JSON paths behave as in Redis or as in shardis. Redis's behavior is chosen
    only if Redis wrote the base file and `shardctl import` is reading it (`is_import`). `keyspace`
    must hold the data loaded from `base`.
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
    if is_import:
        return theirs | SHARDIS_0_2 << UNCERTAIN_SHIFT
    return SHARDIS_0_2 | (theirs & ALL_RULES) << UNCERTAIN_SHIFT | theirs & ~ALL_RULES
