"""Made-up multi-key commands for tests. Run this module to start a server that includes them."""

import sys

import shards.commands
from protocol.commands import F, Keys, Response, command
from protocol.strategies import AllOrNone, Compute, FirstNonEmpty, Move, PerKey
from shards.views.list import ListView

STORED, READ = Keys(1, flags="OW update"), Keys(2, -1, flags="RO access")
ALL = Keys(1, -1, flags="RW access update")


def pop_head(ctx, view):
    (value,) = view.pop(False)
    ctx.changed(view.name, b"lpop")
    if not view:
        ctx.notify(view.name, b"del")
    return value


@command("CONCAT", arity=-3, flags=F.WRITE, verbatim=True, keys=(STORED, READ), cross=Compute())
def concat(ctx, args, reply):
    """Store the concatenation of strings, and return its length."""
    value = b"".join(ctx.read_string(key) or b"" for key in args[2:])
    ctx.set_string(args[1], value)
    ctx.changed(args[1], b"set")
    reply.integer(len(value))


@command(
    "LPOPRPUSH",
    arity=3,
    flags=F.WRITE,
    verbatim=True,
    keys=(Keys(1, flags="RW access delete"), Keys(2, flags="RW insert")),
    cross=Move(
        type=b"list",
        peek=lambda args: [b"LINDEX", args[1], b"0"],
        take=lambda args: [b"LPOP", args[1]],
        give=lambda args: [b"RPUSH", args[2]],
    ),
)
def lpoprpush(ctx, args, reply):
    """Move the head of one list to the tail of another."""
    source = ListView.open(ctx, args[1], write=True)
    if not source:
        reply.null()
        return
    target = ListView.open(ctx, args[2], write=True)
    value = source.get(0)
    target.push([value], True)
    ctx.changed(args[2], b"rpush")
    reply.bulk(pop_head(ctx, source))


@command(
    "BLANK", arity=-2, flags=F.WRITE, verbatim=True, keys=ALL, cross=PerKey(merge=Response.AGG_SUM)
)
def blank(ctx, args, reply):
    """Set the given keys to the empty string, and reply with the number of keys."""
    for key in args[1:]:
        ctx.set_string(key, b"")
        ctx.changed(key, b"set")
    reply.integer(len(args) - 1)


@command(
    "DELALL",
    arity=-2,
    flags=F.WRITE,
    verbatim=True,
    keys=ALL,
    cross=AllOrNone(must_exist=lambda args, now_ms: True, write=lambda args, part: [b"DEL", *part]),
)
def delall(ctx, args, reply):
    """Delete keys if all of them exist."""
    found = all(ctx.exists(key, write=True) for key in args[1:])
    for key in args[1:] if found else ():
        if ctx.clear(key):
            ctx.changed(key, b"del")
    reply.integer(found)


@command("POPANY", arity=-2, flags=F.WRITE, keys=ALL, cross=FirstNonEmpty(type=b"list"))
def popany(ctx, args, reply):
    """Pop the head of the first list that exists."""
    for key in args[1:]:
        if view := ListView.open(ctx, key, write=True):
            ctx.propagate([b"LPOP", key])
            reply.bulk(pop_head(ctx, view))
            return
    reply.null()


if __name__ == "__main__":
    shards.commands.FAMILIES += (sys.modules[__name__],)
    from router.main import main

    sys.exit(main())
