"""The commands of vector sets. As in Redis, they publish no keyspace events."""

from protocol.commands import F, command
from shards.lane.native_only import native_only
from shards.modules.sketch.declarations import GROWS, READS, READS_FAST, SHRINKS


@command("VADD", arity=-5, **GROWS)
@native_only
def vadd() -> None:
    """Add an element to a vector set, or replace its vector. O(log N)"""


@command("VCARD", arity=2, **READS_FAST)
@native_only
def vcard() -> None:
    """Return the number of elements in a vector set. O(1)"""


@command("VDIM", arity=2, **READS_FAST)
@native_only
def vdim() -> None:
    """Return the dimension of a vector set's stored vectors. O(1)"""


@command("VEMB", arity=-3, **READS_FAST)
@native_only
def vemb() -> None:
    """Return an approximation of an element's vector. O(log N)"""


@command("VGETATTR", arity=3, **READS_FAST)
@native_only
def vgetattr() -> None:
    """Return an element's attributes. O(log N)"""


@command("VINFO", arity=2, **READS_FAST)
@native_only
def vinfo() -> None:
    """Return the options and size of a vector set. O(1)"""


@command("VISMEMBER", arity=3, **READS)
@native_only
def vismember() -> None:
    """Return whether a vector set has an element. O(log N)"""


@command("VLINKS", arity=-3, **READS_FAST)
@native_only
def vlinks() -> None:
    """Return an element's neighbours in each layer of the graph. O(log N)"""


@command("VRANDMEMBER", arity=-2, tips=("nondeterministic_output",), **READS)
@native_only
def vrandmember() -> None:
    """Return random elements of a vector set. O(count)"""


@command("VRANGE", arity=-4, **READS)
@native_only
def vrange() -> None:
    """Return the elements of a vector set in a range of names. O(log N + count)"""


@command("VREM", arity=3, **SHRINKS)
@native_only
def vrem() -> None:
    """Remove an element from a vector set. O(log N)"""


@command("VSETATTR", arity=4, **{**SHRINKS, "flags": F.WRITE | F.FAST})
@native_only
def vsetattr() -> None:
    """Set or remove an element's attributes. O(log N)"""


@command("VSIM", arity=-4, **READS)
@native_only
def vsim() -> None:
    """Return the elements most similar to a vector or an element. O(log N), or O(N) with TRUTH"""
