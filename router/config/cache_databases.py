"""The `cache-databases` directive, which lets a policy evict from some databases only."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from protocol.settings.eviction import NO_EVICTION, OWN_POLICIES, REDIS_POLICIES, cache_databases
from router.config.kinds import Rewritten, TextValue, ValueRefused

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

DIRECTIVE: Final = "cache-databases"
POLICIES: Final = tuple(one for one in (*REDIS_POLICIES, *OWN_POLICIES) if one != NO_EVICTION)
DIGITS_MAX: Final = 9


@dataclass(frozen=True, slots=True)
class CacheDatabases(TextValue):
    """A policy and one or more database numbers. An empty string means none."""

    several: bool = True
    accumulates: bool = False

    def parse(self, arguments: Sequence[str], current: Any) -> str:
        if not any(arguments):
            return ""
        policy, *numbers = (word.lower() for word in arguments)
        if policy not in POLICIES:
            raise ValueRefused(f"the first argument must be one of: {', '.join(POLICIES)}")
        if not numbers or not all(n.isascii() and n.isdigit() for n in numbers):
            raise ValueRefused(f"database numbers must follow, as in '{policy} 1 2'")
        if any(len(number) > DIGITS_MAX for number in numbers):
            raise ValueRefused("a database number is out of range")
        return " ".join([policy, *map(str, sorted(set(map(int, numbers))))])

    def rewrite(self, name: str, value: Any, default: Any) -> Rewritten:
        return Rewritten.one(f"{name} {value}" if value else f'{name} ""', value != default)


def cache_conflict(values: ConfigValues) -> str:
    """Return why `cache-databases` cannot stand beside the other directives, or ""."""
    if not (numbers := cache_databases(values)):
        return ""
    if values["cluster-enabled"]:
        return "cache-databases is not allowed in cluster mode. Use maxmemory-policy"
    if values["maxmemory-policy"] != NO_EVICTION:
        return (
            "cache-databases requires maxmemory-policy noeviction, since "
            f"{values['maxmemory-policy']} would evict from every database"
        )
    if max(numbers) >= values["databases"]:
        return (
            f"cache-databases names database {max(numbers)}, but the last one is "
            f"{values['databases'] - 1}"
        )
    return ""
