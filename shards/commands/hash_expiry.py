"""Hash commands that set, read or remove the TTLs of fields.

They are logged without conditions, with absolute times and with only the fields that changed, so a
replay does not depend on when it runs.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from protocol.commands import F, Keys, command
from shards.arguments.fields import (
    parse_conditional_fields,
    parse_deadline,
    parse_field_options,
    parse_fields,
)
from shards.arguments.options import INT64_MAX
from shards.commands.hash import CHANGE, READ, UPDATE
from shards.views.hash import LATEST_DEADLINE, HashView

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context

# Replies for each field
NO_FIELD = -2
NO_TTL = -1
REFUSED = 0
UPDATED = 1
DELETED = 2

writing = partial(command, flags=F.WRITE | F.FAST, keys=UPDATE, group="hash")
reading = partial(command, arity=-5, flags=F.READONLY | F.FAST, keys=READ, group="hash")


def latest(ctx: Context) -> int:
    """The latest time accepted. Valkey's logs may have any; `storable` then caps it."""
    return INT64_MAX if ctx.replaying else LATEST_DEADLINE


def storable(deadline: int) -> int:
    return max(1, min(deadline, LATEST_DEADLINE))


def reply_integers(reply: Reply, numbers: list[int]) -> None:
    reply.array(len(numbers))
    for number in numbers:
        reply.integer(number)


def record_deletion(ctx: Context, view: HashView, fields: list[bytes]) -> None:
    if fields:
        ctx.propagate([b"HDEL", view.name, *fields])
        ctx.changed(view.name, b"hdel", len(fields))
        if not view.exists:
            ctx.notify(view.name, b"del")


def allows(condition: bytes, old: int, new: int) -> bool:
    """Whether NX, XX, GT or LT lets a deadline be replaced. No TTL counts as an infinite one."""
    match condition:
        case b"NX":
            return not old
        case b"XX":
            return bool(old)
        case b"GT":
            return 0 < old < new
        case b"LT":
            return not old or new < old
    return True


def expire(
    ctx: Context, view: HashView, fields: list[bytes], deadline: int, condition: bytes = b""
) -> list[int]:
    """Give fields a deadline, or delete them if it has passed; the result for each."""
    passed, stored = ctx.has_passed(deadline), storable(deadline)
    results, changed = [], []
    for field in fields:
        old = view.deadline(field)
        if old is None or not allows(condition, old, deadline):
            results.append(NO_FIELD if old is None else REFUSED)
            continue
        if passed:
            view.delete([field])
        else:
            view.set_deadline(field, stored)
        results.append(DELETED if passed else UPDATED)
        changed.append(field)
    if passed:
        record_deletion(ctx, view, changed)
    elif changed:
        count = b"%d" % len(changed)
        ctx.propagate([b"HPEXPIREAT", view.name, b"%d" % stored, b"FIELDS", count, *changed])
        ctx.changed(view.name, b"hexpire", len(changed))
    return results


def persist(ctx: Context, view: HashView, fields: list[bytes]) -> list[int]:
    """Remove the TTLs of fields; the result for each."""
    results, changed = [], []
    for field in fields:
        old = view.deadline(field)
        results.append(NO_FIELD if old is None else UPDATED if old else NO_TTL)
        if old:
            view.set_deadline(field, 0)
            changed.append(field)
    if changed:
        ctx.propagate([b"HPERSIST", view.name, b"FIELDS", b"%d" % len(changed), *changed])
        ctx.changed(view.name, b"hpersist", len(changed))
    return results


def run_expire(ctx: Context, args: list[bytes], reply: Reply, name: bytes, kind: bytes) -> None:
    view = HashView.open(ctx, args[1], write=True)
    deadline = parse_deadline(name, kind, args[2], ctx.now_ms, latest(ctx))
    condition, fields = parse_conditional_fields(args)
    reply_integers(reply, expire(ctx, view, fields, deadline, condition))


@writing("HEXPIRE", arity=-6)
def hexpire(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Set the TTL of fields in seconds. O(log N) for each."""
    run_expire(ctx, args, reply, b"hexpire", b"EX")


@writing("HPEXPIRE", arity=-6)
def hpexpire(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Set the TTL of fields in milliseconds. O(log N) for each."""
    run_expire(ctx, args, reply, b"hpexpire", b"PX")


@writing("HEXPIREAT", arity=-6)
def hexpireat(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Expire fields at a Unix time in seconds. O(log N) for each."""
    run_expire(ctx, args, reply, b"hexpireat", b"EXAT")


@writing("HPEXPIREAT", arity=-6)
def hpexpireat(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Expire fields at a Unix time in milliseconds. O(log N) for each."""
    run_expire(ctx, args, reply, b"hpexpireat", b"PXAT")


@writing("HPERSIST", arity=-5)
def hpersist(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Remove the TTL of fields. O(log N) for each."""
    view = HashView.open(ctx, args[1], write=True)
    reply_integers(reply, persist(ctx, view, parse_fields(args)))


def reply_times(ctx: Context, args: list[bytes], reply: Reply, since_ms: int, unit_ms: int) -> None:
    """Reply with the time from `since_ms` to each field's deadline, rounded up."""
    view = HashView.open(ctx, args[1])
    fields = parse_fields(args)
    reply.array(len(fields))
    for deadline in map(view.deadline, fields):
        if deadline:
            reply.integer((deadline - since_ms + unit_ms - 1) // unit_ms)
        else:
            reply.integer(NO_FIELD if deadline is None else NO_TTL)


@reading("HTTL", tips=("nondeterministic_output",))
def httl(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the TTL of fields in seconds. O(1) for each."""
    reply_times(ctx, args, reply, ctx.now_ms, 1000)


@reading("HPTTL", tips=("nondeterministic_output",))
def hpttl(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the TTL of fields in milliseconds. O(1) for each."""
    reply_times(ctx, args, reply, ctx.now_ms, 1)


@reading("HEXPIRETIME")
def hexpiretime(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return when fields expire, as a Unix time in seconds. O(1) for each."""
    reply_times(ctx, args, reply, 0, 1000)


@reading("HPEXPIRETIME")
def hpexpiretime(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return when fields expire, as a Unix time in milliseconds. O(1) for each."""
    reply_times(ctx, args, reply, 0, 1)


def get_and_delete(ctx: Context, view: HashView, fields: list[bytes], reply: Reply) -> None:
    deleted = []
    reply.array(len(fields))
    for field in fields:
        reply.bulk_or_null(view.get(field))
        if view.delete([field]):
            deleted.append(field)
    record_deletion(ctx, view, deleted)


@writing("HGETDEL", arity=-5, keys=Keys(1, flags="RW access delete"))
def hgetdel(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the values of fields and delete them. O(1) for each."""
    view = HashView.open(ctx, args[1], write=True)
    get_and_delete(ctx, view, parse_fields(args), reply)


@writing("HGETEX", arity=-5, keys=replace(CHANGE, notes="RW and UPDATE because it changes the TTL"))
def hgetex(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the values of fields and optionally change their TTL. O(log N) for each."""
    view = HashView.open(ctx, args[1], write=True)
    options = parse_field_options(b"hgetex", args, ctx.now_ms, latest(ctx))
    fields, deadline = options.words, options.deadline
    if deadline is not None and ctx.has_passed(deadline):
        get_and_delete(ctx, view, fields, reply)
        return
    reply.array(len(fields))
    for field in fields:
        reply.bulk_or_null(view.get(field))
    if deadline is not None:
        expire(ctx, view, fields, deadline)
    elif options.expiry:
        persist(ctx, view, fields)


@writing("HSETEX", arity=-6, flags=F.WRITE | F.DENYOOM | F.FAST)
def hsetex(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Set fields together with their TTL, optionally under a condition. O(log N) for each."""
    options = parse_field_options(b"hsetex", args, ctx.now_ms, latest(ctx))
    key, words, deadline = args[1], options.words, options.deadline
    fields = words[::2]
    view = HashView.open(ctx, key, write=True)
    wanted = options.field_condition == b"FXX"
    if (options.key_condition and bool(len(view)) != (options.key_condition == b"XX")) or (
        options.field_condition and any((field in view) != wanted for field in fields)
    ):
        reply.integer(0)
        return

    if options.expiry == b"KEEPTTL":
        for field, value in zip(fields, words[1::2], strict=True):
            view.set(field, value)
    else:
        view.set_many(words)
    ctx.changed(key, b"hset", len(fields))
    counted = [b"FIELDS", b"%d" % len(fields), *words]
    if not options.expiry:
        ctx.propagate([b"HSET", key, *words])
    elif deadline is None:
        ctx.propagate([b"HSETEX", key, b"KEEPTTL", *counted])
    elif ctx.has_passed(deadline):
        view.delete(fields)
        record_deletion(ctx, view, fields)
    else:
        deadline = storable(deadline)
        for field in fields:
            view.set_deadline(field, deadline)
        ctx.propagate([b"HSETEX", key, b"PXAT", b"%d" % deadline, *counted])
        ctx.notify(key, b"hexpire")
    reply.integer(1)
