"""Runs, lists and verifies continuous backups: shardctl backup --follow, --list and --verify."""

from __future__ import annotations

import logging
import signal
import time
from dataclasses import asdict
from pathlib import Path

import click

from shardctl.backup.archive.follower import Follower, Options
from shardctl.backup.archive.index import INDEX, list_all
from shardctl.backup.archive.objects import (
    FORGET,
    MARK_SECONDS_MAX,
    PACKS,
    format_time,
    parse,
    put_text,
    verify,
)
from shardctl.backup.archive.reader import Archive
from shardctl.backup.archive.stores import (
    ArchiveError,
    CorruptError,
    MissingError,
    in_parallel,
    open_store,
)
from shardctl.common.client import Target
from shardctl.common.options import print_json, print_result, refuse
from shardctl.storage.remote import local_backup, scratch_directory


def follow(destination: Path | str, target: Target, options: Options) -> None:
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    logging.getLogger("shardctl.backup").setLevel(logging.INFO)
    if isinstance(destination, Path) and _has_manifest(destination):
        raise ArchiveError(f"{destination} holds a server's data or a plain backup")
    if target.tls:
        target.context()  # an unreadable certificate is not worth retrying
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    follower = Follower(target, open_store(destination), options)
    # If uploads are pending, a missing directory is probably an unmounted volume: wait for it.
    if isinstance(destination, Path) and not follower.has_spooled:
        destination.mkdir(parents=True, exist_ok=True)
    follower.run()


def _has_manifest(directory: Path) -> bool:
    folders = (one for one in directory.glob("*/") if f"{one.name}/" != PACKS and one.is_dir())
    return any(directory.glob("*.manifest")) or any(any(x.rglob("*.manifest")) for x in folders)


def forget(destination: Path | str, second: int, as_json: bool) -> None:
    store = Archive(open_store(destination)).store
    if second > time.time():
        raise ArchiveError(f"{format_time(second)} is in the future")
    with scratch_directory() as scratch:
        put_text(store, f"{FORGET}{second * 1000}", "", scratch)
    text = f"Retention may now delete histories that ended before {format_time(second)}."
    print_result(as_json, {"forget_before": second}, text)


def list_times(source: Path | str, as_json: bool) -> None:
    archive = Archive(open_store(source), use_index=False)
    periods, ended = archive.periods(), [one.second for one in archive.ended()]
    if as_json:
        print_json({"periods": list(map(asdict, periods)), "ended": ended})
        return
    end = periods[0].first
    for one in periods:
        if one.first - end > MARK_SECONDS_MAX:
            click.echo(f"{format_time(end + 1)}  {format_time(one.first - 1)}  gap")
        state = one.problem or (
            "covered (writes that a failover lost)" if one.abandoned else "covered"
        )
        click.echo(f"{format_time(one.first)}  {format_time(one.last)}  {state}")
        end = max(end, one.last)
    for second in ended:
        click.echo(f"A history ended at {format_time(second)}. Later data may lack its keys.")


def verify_backup(source: Path | str, second: int | None, as_json: bool) -> None:
    from shardctl.backup.point_in_time import Dataset, is_archive

    if second is not None or is_archive(source):
        archive = Archive(open_store(source), use_index=second is not None)
        if second is not None:  # loading would hide a corrupt snapshot by using an older one
            verify(archive.store, archive.base_of(archive.mark_at(second)).name)
        elif problems := _problems(archive):
            refuse("\n".join(["Verification failed:", *problems]))
        with scratch_directory() as scratch:
            dataset = Dataset(archive, scratch, second, before_flush=False)
        keys, summary = dataset.keyspace.total_size, dataset.summary()
    else:
        keys = _load_plain(source)
        summary = f"{keys:,} keys."
    print_result(as_json, {"verified": True, "keys": keys}, f"Verified: loaded {summary}")


def _problems(archive: Archive) -> list[str]:
    store, problems = archive.store, {one.problem for one in archive.periods() if one.problem}
    problems.update(archive.lost_segments(archive.outline[0].time_ms, archive.outline[-1].time_ms))
    # Restores rely on the index, so compare it with a full listing. Do so twice, to rule out a
    # concurrent deletion by retention.
    if Archive(store).lacks(archive):
        listed = Archive(store, use_index=False)
        if Archive(store).lacks(listed):
            problems.add(
                f"{store}/{INDEX}* omits a pack, so a restore could miss writes. "
                "Delete the index: restores work without one, and the follower writes a new one"
            )
    checked: set[str] = set()

    def check(name: str) -> None:
        try:
            verify(store, name)
        except MissingError:  # a running backup has just merged or expired it
            vanished.append(name)
        except CorruptError as error:
            problems.add(str(error))

    vanished: list[str] = []
    for _ in range(2):
        entries = list(parse(list_all(store)))
        names = {one.name for one in entries if one.name.endswith(".zst")}
        list(in_parallel(check, sorted(names - checked)))
        checked |= names
        if not vanished:
            break
    return sorted(problems)


def _load_plain(source: Path | str) -> int:
    from persistence.aof.backup import logs_in
    from shardctl.storage.aof_import import load
    from shardctl.storage.validation import check_backup

    with local_backup(source) as local:
        check_backup(local)
        shards = ([log / one.name for one in listed.parts] for log, listed in logs_in(local))
        return sum(load(files)[0].total_size for files in shards)
