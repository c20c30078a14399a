"""Implements EVAL, FCALL, SCRIPT and FUNCTION. shards/execution/scripts runs the scripts."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any

from persistence.rdb.libraries import pack_libraries, unpack_libraries
from protocol.commands import F, Keys, Place, Request, Response, ScriptBy, command
from protocol.errors import CommandError, bad_subcommand, unknown_subcommand
from protocol.glob import match
from protocol.introspection.help import help_reply
from protocol.strategies import FanOut
from shards.commands.propagation import propagate_libraries
from shards.lane.native_only import native_only

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context

CALLS: dict[str, Any] = {"arity": -3, "acl": ("SCRIPTING",)}
COMMON = F.NOSCRIPT | F.SKIP_MONITOR | F.NO_MANDATORY_KEYS | F.STALE
WRITES = {**CALLS, "flags": COMMON | F.MAY_REPLICATE}
READS = {**CALLS, "flags": COMMON | F.READONLY}
ANY_KEYS = Keys(3, count_at=2, flags="RW ACCESS UPDATE")
READ_KEYS = Keys(3, count_at=2, flags="RO ACCESS")
UNKNOWN_USE = "We cannot tell how the keys will be used so we assume the worst, "


@command(
    "EVAL",
    script=ScriptBy.TEXT,
    keys=replace(ANY_KEYS, notes=UNKNOWN_USE + "RW and UPDATE"),
    **WRITES,
)
@native_only
def evaluate() -> None:
    """Run a Lua script. The cost depends on the script."""


@command("EVALSHA", script=ScriptBy.DIGEST, keys=ANY_KEYS, **WRITES)
@native_only
def evaluate_digest() -> None:
    """Run a cached script by its SHA1. The cost depends on the script."""


@command(
    "EVAL_RO",
    script=ScriptBy.TEXT,
    keys=replace(READ_KEYS, notes=UNKNOWN_USE + "RO and ACCESS"),
    **READS,
)
@native_only
def evaluate_read_only() -> None:
    """Run a read-only Lua script. The cost depends on the script."""


@command("EVALSHA_RO", script=ScriptBy.DIGEST, keys=READ_KEYS, **READS)
@native_only
def evaluate_digest_read_only() -> None:
    """Run a cached read-only script by its SHA1. The cost depends on the script."""


@command(
    "FCALL",
    script=ScriptBy.FUNCTION,
    keys=replace(ANY_KEYS, notes=UNKNOWN_USE + "RW and UPDATE"),
    **WRITES,
)
@native_only
def call_function() -> None:
    """Call a library function. The cost depends on the function."""


@command(
    "FCALL_RO",
    script=ScriptBy.FUNCTION,
    keys=replace(READ_KEYS, notes=UNKNOWN_USE + "RO and ACCESS"),
    **READS,
)
@native_only
def call_function_read_only() -> None:
    """Call a read-only library function. The cost depends on the function."""


@command("SCRIPT", arity=-2)
def script(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reject an unknown SCRIPT subcommand."""
    raise unknown_subcommand(args)


SCRIPT: dict[str, Any] = {"acl": ("SCRIPTING",)}


@command(
    "SCRIPT|LOAD",
    arity=3,
    flags=F.NOSCRIPT | F.STALE,
    cross=FanOut(Response.ALL_SUCCEEDED, Request.ALL_NODES),
    **SCRIPT,
)
def script_load(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Compile and cache a script, and return its SHA1. O(its length)"""
    reply.bulk(ctx.scripts.scripts.load(args[2]))


@command("SHARDIS.CACHE", arity=2, flags=F.NOSCRIPT | F.STALE | F.INTERNAL, place=Place.FANOUT)
def cache_script(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Like SCRIPT LOAD, but the script can be evicted, as if EVAL had cached it. O(its length)"""
    reply.bulk(ctx.scripts.scripts.add(args[1]).digest)


@command(
    "SCRIPT|EXISTS",
    arity=-3,
    flags=F.NOSCRIPT,
    cross=FanOut(Response.AGG_LOGICAL_OR),  # a script that any shard knows can run in all of them
    response=Response.AGG_LOGICAL_AND,  # the policy that COMMAND reports to cluster clients
    **SCRIPT,
)
def script_exists(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return, for each SHA1, whether the script is cached. O(digests)"""
    reply.array(len(args) - 2)
    for digest in args[2:]:
        reply.integer(ctx.scripts.scripts.text_of(digest) is not None)


@command(
    "SCRIPT|SHOW",
    arity=3,
    flags=F.NOSCRIPT | F.STALE,
    cross=FanOut(Response.ONE_SUCCEEDED),  # EVAL caches a script only on the shard that runs it
    **SCRIPT,
)
def script_show(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the source of a cached script. O(its length)"""
    source = ctx.scripts.scripts.text_of(args[2])
    if source is None:
        raise CommandError(b"NOSCRIPT No matching script.")
    reply.bulk(source)


@command(
    "SCRIPT|FLUSH",
    arity=-2,
    flags=F.NOSCRIPT,
    cross=FanOut(Response.ALL_SUCCEEDED, Request.ALL_NODES),
    **SCRIPT,
)
def script_flush(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Empty the script cache. O(scripts)"""
    if len(args) > 3 or (len(args) == 3 and args[2].upper() not in (b"SYNC", b"ASYNC")):
        raise CommandError(b"ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    ctx.scripts.scripts.flush()
    ctx.scripts.reset_json(of_functions=False)
    reply.ok()


HELP = (
    b"DEBUG (YES|SYNC|NO)",
    b"    Debug this connection's next script. YES rolls back its changes, SYNC keeps them.",
    b"EXISTS <sha1> [<sha1> ...]",
    b"    Return 1 for each script that is cached, and 0 for the others.",
    b"FLUSH [ASYNC|SYNC]",
    b"    Empty the script cache.",
    b"KILL [ROLLBACK]",
    b"    Stop the running script, unless it has already written data. ROLLBACK stops a script",
    b"    or function even then, and undoes its writes.",
    b"LOAD <script>",
    b"    Compile and cache a script, and return its SHA1 digest.",
    b"NO-LIMIT (ON|OFF)",
    b"    Exempt this connection's scripts and functions from script-time-limit.",
    b"SHOW <sha1>",
    b"    Return the source of a cached script.",
)


@command("SCRIPT|HELP", arity=2, flags=F.LOADING | F.STALE, acl=("SCRIPTING",))
def script_help(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Describe the subcommands of SCRIPT. O(1)"""
    help_reply(reply, b"SCRIPT", HELP)


# FUNCTION. Every shard has its own copy of all libraries.


LIBRARIES: dict[str, Any] = {
    "acl": ("SCRIPTING",),
    "cross": FanOut(Response.ALL_SUCCEEDED),
    "verbatim": True,
}


@command("FUNCTION", arity=-2)
def function(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Reject an unknown FUNCTION subcommand."""
    raise unknown_subcommand(args)


def count_change(ctx: Context) -> None:
    """Count a change to the function libraries in the dirty counter, and replicate the change."""
    ctx.keyspace.changes += 1
    propagate_libraries(ctx)


@command("FUNCTION|LOAD", arity=-3, flags=F.NOSCRIPT | F.WRITE | F.DENYOOM, **LIBRARIES)
def function_load(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Load a library, and return its name. O(its length)"""
    for option in args[2:-1]:
        if option.upper() != b"REPLACE":
            raise CommandError(b"ERR Unknown option given: %b" % option)
    name = ctx.scripts.functions_to_change().load(args[-1], len(args) > 3)
    count_change(ctx)
    reply.bulk(name)


@command("FUNCTION|DELETE", arity=3, flags=F.NOSCRIPT | F.WRITE, **LIBRARIES)
def function_delete(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Delete a library. O(functions)"""
    ctx.scripts.functions_to_change().delete(args[2])
    count_change(ctx)
    reply.ok()


@command("FUNCTION|FLUSH", arity=-2, flags=F.NOSCRIPT | F.WRITE, **LIBRARIES)
def function_flush(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Delete all libraries. O(functions)"""
    if len(args) > 3:
        raise bad_subcommand(args)
    if len(args) == 3 and args[2].upper() not in (b"SYNC", b"ASYNC"):
        raise CommandError(b"ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
    ctx.scripts.functions_to_change().flush()
    ctx.scripts.reset_json(of_functions=True)
    count_change(ctx)
    reply.ok()


@command("FUNCTION|RESTORE", arity=-3, flags=F.NOSCRIPT | F.WRITE | F.DENYOOM, **LIBRARIES)
def function_restore(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Load the libraries in a FUNCTION DUMP payload. O(its length)"""
    if len(args) > 4:
        raise bad_subcommand(args)
    policy = args[3].upper() if len(args) == 4 else b"APPEND"
    if policy not in (b"APPEND", b"REPLACE", b"FLUSH"):
        raise CommandError(
            b"ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE."
        )
    ctx.scripts.functions_to_change().restore(unpack_libraries(args[2]), policy)
    count_change(ctx)
    reply.ok()


@command("FUNCTION|DUMP", arity=2, flags=F.NOSCRIPT, acl=("SCRIPTING",))
def function_dump(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return all libraries, serialized in the RDB format. O(their length)"""
    reply.bulk(pack_libraries(ctx.scripts.functions.codes, ctx.settings.rdbcompression))


@command(
    "FUNCTION|LIST",
    arity=-2,
    flags=F.NOSCRIPT,
    tips=("nondeterministic_output_order",),
    acl=("SCRIPTING",),
)
def function_list(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Describe the libraries. O(functions)"""
    pattern = None
    with_code = False
    words = iter(args[2:])
    for word in words:
        if not with_code and word.upper() == b"WITHCODE":
            with_code = True
        elif pattern is None and word.upper() == b"LIBRARYNAME":
            pattern = next(words, None)
            if pattern is None:
                raise CommandError(b"ERR library name argument was not given")
        else:
            raise CommandError(b"ERR Unknown argument %b" % word)
    libraries = [
        library
        for library in ctx.scripts.functions.libraries.values()
        if pattern is None or match(pattern, library.name, True)
    ]
    reply.array(len(libraries))
    for library in libraries:
        reply.map(4 if with_code else 3)
        reply.bulk(b"library_name")
        reply.bulk(library.name)
        reply.bulk(b"engine")
        reply.bulk(b"LUA")
        reply.bulk(b"functions")
        reply.array(len(library.functions))
        for one in library.functions.values():
            reply.map(3)
            reply.bulk(b"name")
            reply.bulk(one.name)
            reply.bulk(b"description")
            reply.bulk_or_null(one.description)
            reply.bulk(b"flags")
            reply.set(len(one.flag_names))
            for flag in one.flag_names:
                reply.status(flag)
        if with_code:
            reply.bulk(b"library_code")
            reply.bulk(library.code)


FUNCTION_HELP = (
    b"LOAD [REPLACE] <FUNCTION CODE>",
    b"    Load a library. REPLACE overwrites an existing library of the same name.",
    b"DELETE <LIBRARY NAME>",
    b"    Delete the given library.",
    b"LIST [LIBRARYNAME PATTERN] [WITHCODE]",
    b"    List libraries and their functions. WITHCODE includes the source code.",
    b"STATS",
    b"    Show the running function, if any, and the number of loaded functions.",
    b"KILL",
    b"    Stop the running function, unless it has already written data.",
    b"FLUSH [ASYNC|SYNC]",
    b"    Delete all the libraries.",
    b"DUMP",
    b"    Serialize all libraries into a payload for FUNCTION RESTORE.",
    b"RESTORE <PAYLOAD> [FLUSH|APPEND|REPLACE]",
    b"    Restore libraries from a payload. APPEND (default) fails if a library already exists,",
    b"    REPLACE overwrites it, and FLUSH deletes all existing libraries first.",
)


@command("FUNCTION|HELP", arity=2, flags=F.LOADING | F.STALE, acl=("SCRIPTING",))
def function_help(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Describe the subcommands of FUNCTION. O(1)"""
    help_reply(reply, b"FUNCTION", FUNCTION_HELP)
