"""shardctl backup --follow, --list and --verify."""

from __future__ import annotations

import logging
import signal
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from pathlib import Path

import click

from shardctl.archive.follower import Follower, Options
from shardctl.archive.objects import format_time, parse, verify
from shardctl.archive.reader import DOWNLOADS_MAX, MARK_SECONDS_MAX, Archive
from shardctl.archive.stores import ArchiveError, StoreError, open_store
from shardctl.common.client import Target
from shardctl.common.options import print_json, refuse
from shardctl.storage.remote import local_backup, scratch_directory


def follow(destination: Path | str, target: Target, options: Options) -> None:
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    logging.getLogger("shardctl.backup").setLevel(logging.INFO)
    if isinstance(destination, Path) and any(destination.glob("**/*.manifest")):
        raise ArchiveError(f"{destination} holds a server's data or a plain backup")
    if target.tls:
        target.context()  # an unreadable certificate is not worth retrying
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    follower = Follower(target, open_store(destination), options)
    if isinstance(destination, Path) and not follower.has_spooled:  # otherwise it will return
        destination.mkdir(parents=True, exist_ok=True)
    follower.run()


def list_times(source: Path | str, as_json: bool) -> None:
    periods = Archive(open_store(source)).periods()
    if as_json:
        print_json({"periods": list(map(asdict, periods))})
        return
    end = periods[0].first
    for one in periods:
        if one.first - end > MARK_SECONDS_MAX:
            click.echo(f"{format_time(end + 1)}  {format_time(one.first - 1)}  gap")
        state = one.problem or ("covered (abandoned branch)" if one.abandoned else "covered")
        click.echo(f"{format_time(one.first)}  {format_time(one.last)}  {state}")
        end = one.last


def verify_backup(source: Path | str, second: int | None, as_json: bool) -> None:
    from shardctl.storage.point_in_time import Dataset, is_archive

    if second is not None or is_archive(source):
        archive = Archive(open_store(source))
        if second is not None:  # loading would fall back to an older snapshot
            verify(archive.store, archive.base_of(archive.mark_at(second)).name)
        elif problems := _problems(archive):
            refuse("\n".join(["Verification failed:", *problems]))
        with scratch_directory() as scratch:
            dataset = Dataset(archive, scratch, second, before_flush=False)
        keys, summary = dataset.keyspace.total_size, dataset.summary()
    else:
        keys = _load_plain(source)
        summary = f"{keys:,} keys."
    if as_json:
        print_json({"verified": True, "keys": keys})
    else:
        click.echo(f"Verified: loaded {summary}")


def _problems(archive: Archive) -> list[str]:
    store, problems = archive.store, {one.problem for one in archive.periods() if one.problem}
    problems.update(archive.lost_segments(archive.marks[0].time_ms, archive.marks[-1].time_ms))

    def check(name: str) -> None:
        try:
            verify(store, name)
        except StoreError:
            if any(store.names(name)):  # otherwise retention has just deleted it
                raise
        except ArchiveError as error:
            problems.add(str(error))

    names = [entry.name for entry in parse(store.names()) if entry.name.endswith(".zst")]
    with ThreadPoolExecutor(DOWNLOADS_MAX) as pool:
        for at in range(0, len(names), DOWNLOADS_MAX):
            list(pool.map(check, names[at : at + DOWNLOADS_MAX]))
    return sorted(problems)


def _load_plain(source: Path | str) -> int:
    from persistence.aof.backup import logs_in
    from shardctl.storage.aof_import import load
    from shardctl.storage.validation import check_backup

    with local_backup(source) as local:
        check_backup(local)
        shards = ([log / one.name for one in listed.parts] for log, listed in logs_in(local))
        return sum(load(files)[0].total_size for files in shards)
