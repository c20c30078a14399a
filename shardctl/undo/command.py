"""shardctl undo: restores keys as they were at an earlier time, by writing to a running primary."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from protocol.settings.words import bytes_of, text_of
from shardctl.common.client import Client, ServerError, Target, as_dict
from shardctl.common.escaping import printable
from shardctl.common.local_path import Location
from shardctl.common.options import print_json, refuse, server_command
from shardctl.common.quantities import TIME, Duration
from shardctl.storage.remote import failing_as, scratch_directory
from shardctl.storage.replay_option import SETTING

if TYPE_CHECKING:
    from shardctl.backup.archive.objects import Mark
    from shardctl.backup.archive.reader import Archive
    from shardctl.backup.point_in_time import Dataset
    from shardctl.undo.operation import Result
    from shardctl.undo.plan import Policy

NO_RECEIPT: Final = (
    "This run left no receipt, so another one would restore the same keys again, even deleted "
    "ones. Limit it with --match."
)


@click.command()
@click.argument("source", metavar="BACKUP", type=Location(exists=True, file_okay=False))
@click.option("--list", "list_", is_flag=True, help="List the flushes that can be undone.")
@click.option("--at", "second", type=TIME, help="Bring back the keys of this time.")
@click.option("--before-flush", is_flag=True, help="Undo the last FLUSHALL or FLUSHDB.")
@click.option("--flush", metavar="ID", help="Undo this flush from --list.")
@click.option(
    "--match",
    "patterns",
    metavar="PATTERN",
    multiple=True,
    help="Restore only the keys that match this glob pattern. Can be repeated.",
)
@click.option(
    "--overwrite",
    is_flag=True,
    help="Replace existing keys and, without --match or --into-db, functions.",
)
@click.option(
    "--merge",
    is_flag=True,
    help="Experimental (see docs/reference/known-issues.md). Add the backup's elements to keys "
    "that exist now.",
)
@click.option(
    "--renumber",
    "counters",
    metavar="COUNTER",
    multiple=True,
    help="Experimental (see docs/reference/known-issues.md). With --merge: give the backup's keys "
    "new IDs where this key has issued theirs again since the flush. Can be repeated.",
)
@click.option(
    "--rename-conflicts",
    "prefix",
    metavar="PREFIX",
    help="Restore the values that would be left out, with this prefix before their names.",
)
@click.option(
    "--into-db",
    metavar="[FROM:]TO",
    multiple=True,
    help="Restore only database FROM, into database TO. Can be repeated.",
)
@click.option("--again", is_flag=True, help="Also restore the keys that an earlier run restored.")
@click.option(
    "--wait",
    default=30.0,
    show_default=True,
    type=Duration(),
    help="Seconds to wait for the backup to reach the primary. 0 uses the backup as it is.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@SETTING
@server_command
def undo(
    *,
    source: Path | str,
    list_: bool,
    second: int | None,
    before_flush: bool,
    flush: str | None,
    patterns: tuple[str, ...],
    overwrite: bool,
    merge: bool,
    counters: tuple[str, ...],
    prefix: str | None,
    into_db: tuple[str, ...],
    again: bool,
    wait: float,
    yes: bool,
    target: Target,
    as_json: bool,
) -> None:
    """Write keys from a backup back through the running primary, so that they appear together.

    Missing search indexes and function libraries are recreated too. Keys that exist with another
    value are named and, by default, kept; the exit status is then 1. A receipt on the server
    records what was restored, so another run touches only the keys that are still unresolved.
    """
    from shardctl.undo.plan import Policy, UndoError

    before_flush = before_flush or flush is not None
    for is_wrong, message in (
        (list_ == (before_flush or second is not None), "Pass --at or --before-flush, or --list"),
        (flush is not None and second is not None, "--flush and --at exclude each other"),
        (overwrite and (merge or prefix), "--overwrite excludes --merge and --rename-conflicts"),
        (counters and not (merge and before_flush), "--renumber requires --merge and a flush"),
        (prefix == "", "--rename-conflicts needs a prefix"),
        (
            not all(re.fullmatch(r"([0-9]{1,9}:)?[0-9]{1,9}", one) for one in into_db),
            "--into-db takes a database number, or two such as 0:5",
        ),
    ):
        if is_wrong:
            raise click.UsageError(message)
    if list_:
        _list(source, as_json)
        return
    policy = Policy(
        "overwrite" if overwrite else "merge" if merge else "keep",
        os.fsencode(prefix or ""),
        tuple(map(os.fsencode, patterns)),
        tuple(map(os.fsencode, dict.fromkeys(counters))),
        again,
    )
    _require_commands(target, policy)
    dataset = _load(source, target, second, before_flush, flush, wait)
    try:
        result = _restore(dataset, target, policy, into_db, before_flush, yes=yes, as_json=as_json)
    except UndoError as error:
        refuse(f"Undo failed: {error}.")
    _report(result, as_json)


def _list(source: Path | str, as_json: bool) -> None:
    from shardctl.backup.archive.objects import format_time
    from shardctl.backup.point_in_time import recent_archive
    from shardctl.undo.flushes import list_flushes

    with failing_as("Listing"):
        flushes = list_flushes(recent_archive(source, None))
    if as_json:
        print_json({"flushes": [one._asdict() for one in flushes]})
        return
    for one in flushes:
        what = "FLUSHALL" if one.database is None else f"FLUSHDB of database {one.database}"
        note = " (among writes that a failover lost)" if one.abandoned else ""
        click.echo(f"{format_time(one.second)}  --flush {one.id}  {what}{note}")
    if not flushes:
        click.echo("The backup contains no FLUSHALL or FLUSHDB.")


def _require_commands(target: Target, policy: Policy) -> None:
    from shardctl.undo import needs

    with Client(target) as client:
        role = client.optional("ROLE") or [None]
        wanted = needs.ALWAYS + needs.WITH_REPLICAS * bool(role[0] == "master" and role[2])
        wanted += needs.TO_MERGE * (policy.mode == "merge")
        needs.require(client, wanted + needs.TO_RENUMBER * bool(policy.counters))


def _load(
    source: Path | str,
    target: Target,
    second: int | None,
    before_flush: bool,
    flush: str | None,
    wait: float,
) -> Dataset:
    from shardctl.backup.archive.link import read_mark
    from shardctl.backup.archive.reader import Archive
    from shardctl.backup.archive.stores import open_store
    from shardctl.backup.point_in_time import Dataset, is_archive
    from shardctl.undo.flushes import mark_after

    with Client(target) as client:
        if client.call("ROLE")[0] != "master":
            refuse(f"{target} is not a primary. Connect to the primary, or to a primary-port.")
        now, _ = read_mark(client)
        setting = client.optional("CONFIG", "GET", "compress-strings") or ["no"]
    load = partial(Dataset, before_flush=before_flush, compresses=setting[-1] == "yes")
    with failing_as("Undo"), scratch_directory() as scratch:
        if flush is not None:
            archive = Archive(open_store(source))
            dataset = load(archive, scratch, mark := mark_after(archive, flush))
            if dataset.point.flush_offset != mark.offset:
                refuse(f"Undo failed: the backup has no flush {flush!r}. See undo --list")
            return dataset
        origin = _catch_up(source, now, second, wait) if is_archive(source) else source
        return load(origin, scratch, second)


def _targets(dataset: Dataset, into_db: tuple[str, ...]) -> dict[int, int]:
    """Return {database in the backup: database on the server} for the databases to restore.

    `into_db` holds the --into-db options, each of the form [FROM:]TO. Without any, every database
    keeps its number.
    """
    if dataset.point.database is not None:  # keys deleted from other databases must stay deleted
        dataset.databases = [dataset.point.database]
    sources = dataset.databases
    targets = {} if into_db else {one: one for one in sources}
    for first, _, last in (one.rpartition(":") for one in into_db):
        if int(first) not in sources if first else len(sources) != 1:
            refuse(f"Pass --into-db FROM:TO. The databases to restore from are {sources}.")
        targets[int(first or sources[0])] = int(last)
    if len({*targets.values()}) < len(into_db):
        refuse("--into-db must name each database once.")
    return targets


def _restore(
    dataset: Dataset,
    target: Target,
    policy: Policy,
    into_db: tuple[str, ...],
    before_flush: bool,
    *,
    yes: bool,
    as_json: bool,
) -> Result:
    from shardctl.backup.values import Values
    from shardctl.undo.operation import Operation, Result
    from shardctl.undo.receipts import Receipts, definition_line, take_receipts
    from shardctl.undo.writer import raise_if_server_wide

    lost_receipts: list[str] = []
    for database in dataset.databases:
        lost_receipts += take_receipts(Values(dataset.context, database))
    dataset.databases = list(filter(dataset.keyspace.size, dataset.databases))
    reserved, targets = dataset.databases, _targets(dataset, into_db)
    values = partial(Values, dataset.context, compresses=dataset.compresses)
    pairs = [(values(one), into) for one, into in targets.items()]
    operation, result = Operation(dataset.point.id, pairs, reserved, policy), Result()
    with Client(target, exact=True) as client:
        _clear_interrupted(client)
        client.call("SELECT", "0")
        is_whole = not (policy.patterns or into_db)  # or else existing definitions do not matter
        definitions = list(
            _definitions(
                dataset,
                client,
                indexes=dataset.point.database in (None, 0) and not into_db,
                functions=not before_flush,
                overwrite=is_whole and policy.mode == "overwrite",
                reject=result.reject if is_whole else lambda *_: None,
            )
        )
        line = partial(definition_line, dataset.point.id)
        earlier = set(() if policy.again else Receipts(client).lines)
        definitions = [(label, words) for label, words in definitions if line(words) not in earlier]
        operation.new_indexes = [words for _, words in definitions if words[0] == "FT.CREATE"]
        operation.plan(client)
    plan = [f"The backup has {dataset.summary()}", *(f"  {label}" for label, _ in definitions)]
    plan += operation.describe(after_flush=before_flush)
    click.echo("\n".join(map(printable, plan)), err=as_json)
    if not yes:
        click.confirm(f"Write them to {target}?", abort=True, err=True)
    try:
        with Client(target, exact=True) as client:
            defined = []
            for label, command in definitions:
                try:
                    client.call(*command)
                except ServerError as error:
                    raise_if_server_wide(error)
                    if not _is_defined(client, command, error):
                        result.reject(label, error)
                    continue  # the receipt holds only what was written
                if command[:3] != ["FUNCTION", "LOAD", "REPLACE"]:  # --overwrite always does that
                    defined.append(line(command))
            operation.run(client, result, defined)
            if is_whole:
                operation.inherit_receipts(client, lost_receipts)
    except OSError, ServerError, KeyboardInterrupt:
        click.echo("The undo was interrupted. Repeat it to finish it.", err=True)
        if not result.receipt:
            click.echo(NO_RECEIPT, err=True)
        raise
    return result


def _clear_interrupted(client: Client) -> None:
    """Delete the temporary keys that interrupted runs of `shardctl undo` left on the server."""
    from shardctl.undo import staging

    for database in staging.leftovers(client):
        click.echo(f"Clearing an interrupted undo's keys from database {database}.", err=True)
        staging.discard(client, database, staging.read_fingerprints(client, database))


def _report(result: Result, as_json: bool) -> None:
    from shardctl.undo.operation import name_keys

    if as_json:
        conflicts = [{"database": one, "key": printable(key)} for one, key in result.conflicts]
        print_json({**asdict(result), "conflicts": conflicts})
    else:
        extra = {"merged": result.merged, "renamed": result.renamed}
        click.echo(
            f"Restored {result.restored:,} keys, kept {result.kept:,}, "
            + "".join(f"{name} {count:,}, " for name, count in extra.items() if count)
            + f"skipped {result.expired:,} expired."
        )
    if result.left_out:
        click.echo(f"Left out {result.left_out:,} evictable keys, for lack of memory.", err=True)
    if result.evicted:
        click.echo(f"The server evicted {result.evicted:,} keys meanwhile.", err=True)
    if not result.receipt:
        click.echo(NO_RECEIPT, err=True)
    problems = []
    if result.rejected:
        problems.append(f"Undo is incomplete: {result.rejected:,} rejected, listed above.")
    if result.conflicts:
        problems += (
            f"Undo is incomplete: {len(result.conflicts):,} keys may lack the backup's data:",
            *name_keys(result.conflicts),
            "To get these values, use --match with --rename-conflicts or --into-db.",
        )
    if problems:
        refuse("\n".join(problems))


def _catch_up(source: Path | str, now: Mark, second: int | None, wait: float) -> Archive:
    """Wait for the continuous backup at `source` to reach the Unix time `second`, and return it.

    If `second` is None, wait for `now`, the server's current replication position. Exit with an
    error after `wait` seconds. A `wait` of 0 accepts the backup as it is.
    """
    from shardctl.backup.point_in_time import await_archive

    def is_ready(archive: Archive) -> bool:
        last = archive.latest
        if second is not None:
            return last.second >= second or second > now.second
        # A backup that lags could lack the latest flush, and an earlier one would be undone.
        return archive.catalog.includes(last, now) and archive.catalog.covers(last)

    archive = await_archive(source, is_ready, wait)
    if wait and not is_ready(archive):
        refuse(
            archive.problem(archive.latest)
            or f"{source} has not caught up with this server. Check that its follower is running, "
            "or pass --wait 0 to use the backup as it is."
        )
    return archive


def _definitions(
    dataset: Dataset,
    client: Client,
    *,
    indexes: bool,
    functions: bool,
    overwrite: bool,
    reject: Callable[[str, ServerError], None],
) -> Iterator[tuple[str, list[str]]]:
    """Yield the commands that restore the backup's search indexes and function libraries.

    Each item is (label to show to the user, command). `indexes` and `functions` select which to
    restore. `overwrite` replaces existing libraries. `reject` is called for each index or library
    that stays on the server with another definition.
    """
    from persistence.rdb.definitions import libraries_in, search_commands
    from shardctl.undo.failed_indexes import without_failed
    from shards.modules.definitions import current_definitions

    definitions = current_definitions(dataset.context)
    conflict = ServerError("it exists with another definition")
    if indexes and (commands := search_commands(definitions)):
        existing = client.call("FT._LIST")
        stored = [[*map(text_of, command)] for command in commands]
        whole = {words[1]: words for words in stored if words[0] == "FT.CREATE"}
        for words in without_failed(dataset.context, stored):
            is_note = words[0] == "FT._RESTOREIFNX"
            if not is_note and (words[0] != "FT.CREATE" or words[1] not in existing):
                yield " ".join(words[:2]), words
            elif not is_note and all(
                _index_differs(client, one) for one in (words, whole[words[1]])
            ):
                reject(" ".join(words[:2]), conflict)
    codes = [*map(text_of, libraries_in(definitions) if functions else ())]
    loaded = client.optional("FUNCTION", "LIST", "WITHCODE") if codes and not overwrite else None
    current = {one["library_name"]: one["library_code"] for one in map(as_dict, loaded or ())}
    for code in codes:
        words = ["FUNCTION", "LOAD", *(["REPLACE"] if overwrite else [])]
        label = " ".join([*words, code.splitlines()[0]])
        name = re.search(r"(?i)name=\W?(\w+)", label)
        if name and current.get(name[1], code) != code:
            reject(label, conflict)
        else:
            yield label, [*words, code]


def _index_differs(client: Client, create: list[str]) -> bool:
    """Return whether FT.INFO shows another index than the FT.CREATE `create` declares."""
    from protocol.client.reply_reader import ReplyReader
    from protocol.reply import Reply
    from shards.modules.search.index.info import (
        describe_definition,
        describe_field,
        write,
    )
    from shards.modules.search.schema.parser import INDEX_FLAGS, parse_create

    definition = parse_create([*map(bytes_of, create)])
    fields = [describe_field(one, 2) for one in definition.fields]
    options = [flag for flag, name in INDEX_FLAGS.items() if getattr(definition, name)]
    write(reply := Reply(), [describe_definition(definition), fields, options])
    (expected,) = ReplyReader(text_of, ValueError, 1 << 40, 8).feed(reply.take())
    if not (info := as_dict(client.optional("FT.INFO", create[1]) or [])):
        return False
    stopwords = {*map(bytes_of, info["stopwords_list"])} if "stopwords_list" in info else None
    if stopwords != (None if definition.stopwords is None else {*definition.stopwords}):
        return True
    return bool([info["index_definition"], info["attributes"], info["index_options"]] != expected)


def _is_defined(client: Client, command: list[str], error: ServerError) -> bool:
    if command[0].startswith("FT.ALIAS"):
        info = client.optional("FT.INFO", command[1])
        return isinstance(info, list) and info[:2] == ["index_name", command[2]]
    return "already exists" in str(error)
