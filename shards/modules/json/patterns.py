"""Compiles the regular expressions in JSONPath filters.

It uses RE2, which matches in linear time, so no pattern can hang a shard.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final

from shards.modules.json import limits

CACHED_PATTERNS: Final = 16


@lru_cache(CACHED_PATTERNS)
def compile_pattern(pattern: str) -> Any:
    """Compile a pattern with RE2.

    Return None if it is invalid or too large; such a pattern matches nothing.
    """
    import re2

    options = re2.Options()
    options.max_mem = limits.REGEX_BYTES_MAX
    options.log_errors = False
    options.never_capture = True
    try:
        return re2.compile(pattern, options)
    except re2.error:
        return None
    finally:
        re2.purge()  # re2's own cache would keep far more than CACHED_PATTERNS
