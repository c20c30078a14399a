"""Lists the Redis modules whose commands are built in, such as JSON and search.

Each has the name and version that clients look for to detect the module.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from protocol.reply import Reply


@dataclass(frozen=True, slots=True)
class Module:
    """A group of commands that Redis ships as a module."""

    name: str
    version: int
    """The version of the Redis module whose replies it reproduces."""
    categories: dict[str, str]
    """Maps each command name prefix, such as BF, to its ACL category."""
    files: tuple[str, ...]
    """The file names of the Redis module, which a config file may name in `loadmodule`."""


MODULES: Final = (
    Module("ReJSON", 80200, {"JSON": "json"}, ("rejson.so", "librejson.so", "libjson.so")),
    Module("search", 80200, {"FT": "search"}, ("redisearch.so",)),
    Module(
        "bf",
        80200,
        {"BF": "bloom", "CF": "cuckoo", "CMS": "cms", "TOPK": "topk", "TDIGEST": "tdigest"},
        ("redisbloom.so",),
    ),
    Module("timeseries", 80200, {"TS": "timeseries"}, ("redistimeseries.so",)),
    Module("vectorset", 1, {"V": "vectorset"}, ()),
)
VECTOR_SET_COMMANDS: Final = frozenset(
    {
        *("VADD", "VCARD", "VDIM", "VEMB", "VGETATTR", "VINFO", "VISMEMBER", "VLINKS"),
        *("VRANDMEMBER", "VRANGE", "VREM", "VSETATTR", "VSIM"),
    }
)
"""The vector set commands. Their names have no dot, so they are listed to get the prefix V."""

QUERIES: Final = ("FT.SEARCH", "FT.AGGREGATE", "FT.PROFILE", "FT.HYBRID")
"""The search commands that read documents from the index named by their first argument."""
NO_CURSOR: Final = b"ERR Cursor not found"
INDEX_NOT_READY: Final = b"ERR Timeout limit was reached while the index was being built"
PENDING: Final = b"PENDING"
"""The subcommand of FT._RESTOREIFNX that names an added field whose build ran out of memory."""
BUILT: Final = b"BUILT"
"""The subcommand that gives how many of an index's fields have ever been complete, or `all`."""
INDEX_STOPPED: Final = (
    b"OOM The index is incomplete, because its build ran out of memory. Raise maxmemory or "
    b"free memory, or drop the index and create a smaller one"
)
BUILD_MASK_BITS: Final = 2048  # as in actors/ipc/page
ANY_FIELD: Final = b"\0*"
ANY_TEXT_FIELD: Final = b"\0TEXT"
MODULE_CATEGORIES: Final = tuple(name for module in MODULES for name in module.categories.values())


def _prefix(command: str) -> str:
    if command in VECTOR_SET_COMMANDS:
        return "V"
    prefix, dot, _ = command.removeprefix("_").partition(".")
    return prefix if dot and prefix != "V" else ""


def module_of(command: str) -> Module | None:
    """Return the module that provides an upper-case command, or None for a core command."""
    prefix = _prefix(command)
    return next((module for module in MODULES if prefix in module.categories), None)


def module_category(command: str) -> str | None:
    """Return the ACL category of a module's command, or None for a core command."""
    module = module_of(command)
    return module.categories[_prefix(command)] if module else None


def index_bits(name: bytes) -> int:
    """Return the bits that a search index name or alias sets in a Bloom filter.

    Shards publish that filter in shared memory (actors/ipc/page), to show which indexes they are
    still building.
    """
    code = hash(name)  # equal in all processes, which are forked from one
    return sum({1 << (code >> shift) % BUILD_MASK_BITS for shift in (0, 16, 32, 48)})


def field_bits(name: bytes, field: bytes) -> int:
    """Return the Bloom filter bits that mean "search index `name` is still indexing `field`".

    Shards set them when the rest of the index is ready, as after FT.ALTER. `field` may also be the
    wildcard ANY_FIELD or ANY_TEXT_FIELD.
    """
    return index_bits(b"%b\0%b" % (name, field))


def write_modules(reply: Reply) -> None:
    """Write the list that MODULE LIST and HELLO return."""
    reply.array(len(MODULES))
    for module in MODULES:
        reply.map(4)
        reply.bulk(b"name")
        reply.bulk(module.name.encode())
        reply.bulk(b"ver")
        reply.integer(module.version)
        reply.bulk(b"path")
        reply.bulk(b"")
        reply.bulk(b"args")
        reply.array(0)
