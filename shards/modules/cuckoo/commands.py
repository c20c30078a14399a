"""The CF.* commands. As in Redis, they publish no keyspace events."""

from protocol.commands import F, command
from shards.lane.native_only import native_only
from shards.modules.sketch.declarations import CREATES, GROWS, READS_FAST, SHRINKS


@command("CF.RESERVE", arity=-3, flags=CREATES["flags"], keys=CREATES["keys"])
@native_only
def cf_reserve() -> None:
    """Create an empty cuckoo filter. O(1)"""


@command("CF.ADD", arity=3, **GROWS)
@native_only
def cf_add() -> None:
    """Add an item to a cuckoo filter, creating it if necessary. O(N) for N sub-filters"""


@command("CF.ADDNX", arity=3, **GROWS)
@native_only
def cf_addnx() -> None:
    """Add an item that is not in a cuckoo filter yet. O(N) for N sub-filters"""


@command("CF.INSERT", arity=-4, **GROWS)
@native_only
def cf_insert() -> None:
    """Add items to a cuckoo filter. O(N) per item, for N sub-filters"""


@command("CF.INSERTNX", arity=-4, **GROWS)
@native_only
def cf_insertnx() -> None:
    """Add items that are not in a cuckoo filter yet. O(N) per item, for N sub-filters"""


@command("CF.EXISTS", arity=3, **READS_FAST)
@native_only
def cf_exists() -> None:
    """Check whether an item may be in a cuckoo filter. O(N) for N sub-filters"""


@command("CF.MEXISTS", arity=-3, **READS_FAST)
@native_only
def cf_mexists() -> None:
    """Check whether items may be in a cuckoo filter. O(N) per item, for N sub-filters"""


@command("CF.COUNT", arity=3, **READS_FAST)
@native_only
def cf_count() -> None:
    """Estimate how often an item is in a cuckoo filter. O(N) for N sub-filters"""


@command("CF.DEL", arity=3, **{**SHRINKS, "flags": F.WRITE | F.FAST})
@native_only
def cf_del() -> None:
    """Remove one occurrence of an item from a cuckoo filter. O(N) for N sub-filters"""


@command("CF.COMPACT", arity=2, **SHRINKS)
@native_only
def cf_compact() -> None:
    """Free the sub-filters that a cuckoo filter no longer needs. O(N) for N buckets"""


@command("CF.INFO", arity=2, tips=("dont_cache",), **READS_FAST)
@native_only
def cf_info() -> None:
    """Return the size, options and item count of a cuckoo filter. O(1)"""


@command("CF.DEBUG", arity=2, tips=("dont_cache",), **READS_FAST)
@native_only
def cf_debug() -> None:
    """Describe a cuckoo filter in one line. O(1)"""


@command("CF.SCANDUMP", arity=3, tips=("dont_cache",), **READS_FAST)
@native_only
def cf_scandump() -> None:
    """Return the next chunk of a cuckoo filter, for CF.LOADCHUNK. O(N) for N bytes"""


@command("CF.LOADCHUNK", arity=4, **GROWS)
@native_only
def cf_loadchunk() -> None:
    """Load one chunk of a filter that was dumped with CF.SCANDUMP. O(N) for N bytes"""
