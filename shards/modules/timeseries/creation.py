"""Parses the options of a new or altered time series, and creates series.

A series that a command such as TS.ADD creates also gets the rules of ts-compaction-policy.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from protocol.errors import CommandError
from protocol.numbers import parse_double, parse_int64
from protocol.settings.timeseries import COMPACTION, default_rules, stated_compaction
from protocol.slots import key_slot
from shards.lane.effects import NO_EVENT
from shards.modules.timeseries import peers
from shards.modules.timeseries.model import (
    AGGREGATORS,
    POLICIES,
    Links,
    Options,
    Rule,
    error,
    policy_in,
)

if TYPE_CHECKING:
    from shards.lane.context import Context
    from shards.modules.timeseries.view import SeriesView

CHUNK_SIZES: Final = range(48, (1 << 20) + 1, 8)
FILTER_SYNTAX: Final = re.compile(rb"[(),]")

_rules_of = lru_cache(maxsize=1)(default_rules)


def default_policy(ctx: Context) -> int:
    return POLICIES.index(ctx.settings.ts_duplicate_policy)


def default_options(ctx: Context) -> Options:
    settings = ctx.settings
    return Options(
        settings.ts_retention_policy,
        settings.ts_chunk_size_bytes,
        settings.ts_encoding == b"uncompressed",
        default_policy(ctx),
        settings.ts_ignore_max_time_diff,
        float(settings.ts_ignore_max_val_diff),
    )


def parse_options(args: list[bytes], base: Options) -> tuple[Options, list[bytes] | None]:
    """Parse the options of a command such as TS.CREATE, and return (options, labels).

    Options that are not given keep their values from `base`. The labels are [name, value, ...], or
    None if there is no LABELS option. Raises CommandError.
    """
    if not args:
        return base, None
    # As in Redis, an option counts anywhere, even among the labels. Unknown words are ignored.
    words = [arg.upper() for arg in args]

    def after(name: bytes, distance: int = 1) -> bytes | None:
        at = words.index(name) + distance
        return args[at] if at < len(args) else None

    retention, chunk_size, is_plain, policy, interval, change = base
    labels = None
    if b"LABELS" in words:
        labels = args[words.index(b"LABELS") + 1 :]
        del labels[len(labels) // 2 * 2 :]
        if not all(labels) or any(map(FILTER_SYNTAX.search, labels[1::2])):
            raise error(b"Couldn't parse LABELS")
    if b"RETENTION" in words:
        if (number := parse_int64(after(b"RETENTION") or b"")) is None:
            raise error(b"Couldn't parse RETENTION")
        if (retention := number) < 0:
            raise CommandError(b"TSDB: Couldn't parse RETENTION")
    if b"CHUNK_SIZE" in words:
        if (number := parse_int64(after(b"CHUNK_SIZE") or b"")) is None:
            raise error(b"Couldn't parse CHUNK_SIZE")
        if (chunk_size := number) not in CHUNK_SIZES:
            raise error(b"CHUNK_SIZE value must be a multiple of 8 in the range [48 .. 1048576]")
    if b"ENCODING" in words:
        encoding = (after(b"ENCODING") or b"").upper()
        if encoding not in (b"COMPRESSED", b"UNCOMPRESSED"):
            raise error(b"unknown ENCODING parameter")
        is_plain = encoding == b"UNCOMPRESSED"
    elif b"UNCOMPRESSED" in words:
        is_plain = True
    if b"DUPLICATE_POLICY" in words:
        policy = policy_in(after(b"DUPLICATE_POLICY"))
    if b"IGNORE" in words:
        number = parse_int64(after(b"IGNORE") or b"")
        difference = parse_double(after(b"IGNORE", 2) or b"")
        if number is None or difference is None:
            raise error(b"Couldn't parse IGNORE")
        if (interval := number) < 0 or (change := difference) < 0:
            raise error(b"IGNORE arguments cannot be negative")
    return Options(retention, chunk_size, is_plain, policy, interval, change), labels


def spelled_out(options: Options, labels: list[bytes]) -> list[bytes]:
    """Return TS.CREATE arguments that state every option, and so do not depend on configuration."""
    return [
        *(b"RETENTION", b"%d" % options.retention, b"CHUNK_SIZE", b"%d" % options.chunk_size),
        *(b"ENCODING", b"UNCOMPRESSED" if options.is_plain else b"COMPRESSED"),
        *(b"DUPLICATE_POLICY", POLICIES[options.policy]),
        *(b"IGNORE", b"%d" % options.ignored_interval, b"%r" % options.ignored_change),
        *(b"LABELS", *labels),
    ]


def create(ctx: Context, key: bytes, options: Options, labels: list[bytes]) -> SeriesView:
    """Create an empty series at `key`, and write a matching TS.CREATE to the AOF.

    That TS.CREATE is not sent to replicas. They get the client's command, such as TS.ADD, with
    every option stated, and create the series themselves.
    """
    from shards.modules.timeseries.view import SeriesView

    series = SeriesView.create(ctx, key, options, labels)
    if ctx.logs:
        peers.log_locally(ctx, [b"TS.CREATE", key, *spelled_out(options, labels)])
    return series


def set_links(ctx: Context, key: bytes, series: SeriesView, links: bytes) -> None:
    series.links = links
    peers.log_locally(ctx, [b"SHARDIS.TS.LINK", key, links, b""])


def _compaction(ctx: Context, args: list[bytes]) -> tuple[str, Options]:
    """Return the compaction policy for the series that `args` creates, and the default options."""
    stated = stated_compaction(args) if ctx.replaying or ctx.keyspace.replica else None
    if stated is not None:
        return stated[0], parse_options(stated[1], default_options(ctx))[0]
    # An unplanned command was sent before the policy was set, so its worker expects no links.
    policy = "" if peers.is_unplanned(ctx) else ctx.settings.ts_compaction_policy
    return policy, default_options(ctx)


def create_for_sample(ctx: Context, args: list[bytes], first_option: int) -> list[bytes]:
    """Create the missing series that the command `args`, such as TS.ADD, writes to.

    Also create the compaction rules and destinations that ts-compaction-policy prescribes. Return
    the options with which a replica does the same, whatever its settings. Raises CommandError.
    """
    key, (policy, defaults) = args[1], _compaction(ctx, args)
    options, labels = parse_options(args[first_option:], defaults)
    try:
        prescribed = _rules_of(policy)
    except ValueError:
        raise error(b"Couldn't parse the compaction policy") from None
    rules: dict[bytes, Rule] = {}
    outputs = []
    for one in prescribed:
        destination, (kind, duration, retention, alignment) = one.destination(key), one
        if ctx.runner.gate is not None and key_slot(destination) != key_slot(key):
            continue  # in a cluster, another node may own the destination's slot
        rules.setdefault(destination, Rule.new(destination, kind, duration, alignment))
        name = AGGREGATORS[kind].upper()
        its_labels = [*(labels or ()), b"aggregation", name, b"time_bucket", b"%d" % duration]
        words = spelled_out(defaults._replace(retention=retention), its_labels)
        outputs.append([b"SHARDIS.TS.DERIVE", destination, key, *words])
    if rules:
        peers.admit(ctx, rules)
    series = create(ctx, key, options, labels or [])
    ctx.notify(key, NO_EVENT)
    if rules:
        set_links(ctx, key, series, Links(None, tuple(rules.values())).pack())
        peers.deliver(ctx, outputs)
    if not ctx.logs:
        return []
    stated = b" ".join([policy.encode(), *spelled_out(defaults, [])]) if rules else b""
    return [COMPACTION, stated, *spelled_out(options, labels or [])]
