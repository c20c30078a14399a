"""Defines flags that make JSON commands behave as in other Redis or shardis versions.

A JSON write that is replayed from another server must have the effect that it had there, but
versions differ in details. Each flag turns on one behavior that differs from this server's own.
"""

from __future__ import annotations

from typing import Final

SHARDIS_0_2: Final = 1
"""`!=` needs a value on both sides, and a value that matches twice is changed once."""
CLAMPS_INDEXES: Final = 2
"""A negative index before the start of an array selects its first element."""
OLD_FILTERS: Final = 4
"""A filter on a scalar tests that scalar, and an operand with several matches counts as missing."""
SKIPS_FILTERED_MEMBERS: Final = 8
"""A write misses the members of an object that a filter selects."""
KEEPS_EMPTY_ROOT: Final = 16
"""JSON.DEL of the root's last child keeps the key."""
ALL_RULES: Final = 31
REDIS_RULES: Final = ALL_RULES & ~SHARDIS_0_2
UNCERTAIN_SHIFT: Final = 5
"""The left shift of flags that may or may not apply.

Flags are uncertain if the exact version of the server that wrote an AOF is unknown.
"""
UNKNOWN_RESULT: Final = b"ERR the result of this write in Redis is unknown"

FIXES: Final = {
    OLD_FILTERS: (20623, 20818, 80004, 80210, 80403, 80601),
    SKIPS_FILTERED_MEMBERS: (20621, 20814, 80002, 80201),
    KEEPS_EMPTY_ROOT: (80100,),
}
"""For each flag, the first RedisJSON release without it, in each branch that got the fix."""


def rules_of_redis(module_version: int) -> int:
    """Return the bit flags that make JSON writes behave as in a given RedisJSON version.

    `module_version` is a number such as 20803, for 2.8.3.
    """
    rules = CLAMPS_INDEXES
    for rule, fixes in FIXES.items():
        if module_version < next(
            (at for at in fixes if at // 100 == module_version // 100), fixes[-1]
        ):
            rules |= rule
    return rules


def rules_of_release(major: int, minor: int) -> int:
    """Return the bit flags that make JSON writes behave as in Redis `major`.`minor`.

    One Redis release can come with several RedisJSON versions. Flags that apply to only some of
    them are shifted left by UNCERTAIN_SHIFT.
    """
    branch = major * 10000 + minor * 100
    # Redis 8.2, for example, has some RedisJSON 8.2.x. Redis before 8.0 may have 2.0 to 2.8.
    oldest, newest = map(rules_of_redis, (20000, 20899) if major < 8 else (branch, branch + 99))
    return newest | (oldest & ~newest) << UNCERTAIN_SHIFT
