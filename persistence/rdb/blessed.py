"""Decides whether to accept keys that Redis's BLESS protects from eviction.

shardis has no such flag. Dropping it is harmless only if the policy cannot evict the key.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from protocol.settings.eviction import may_evict

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

DIRECTIVE: Final = "drop-bless-flags"
FIRST_VERSION: Final = 16
"""The first RDB version that can have the flag."""
REFUSAL: Final = (
    "BLESS protects some of these keys from eviction, but shardis has no such flag, and its "
    "eviction policy could evict them. Choose a policy that cannot, or set "
    f"'{DIRECTIVE} yes' to accept them as ordinary keys"
)


def must_refuse(blessed: Iterable[tuple[int, bool]], values: ConfigValues) -> bool:
    """Whether the settings in `values` rule out any blessed key, given as (database, has TTL)."""
    return any(not values[DIRECTIVE] and may_evict(values, *key) for key in blessed)
