"""Checks that the server can write its files, and could restart from them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardctl.common.render import human, number
from shardctl.common.status import parse_keyspace
from shardctl.diagnosis.checks.model import Finding, Level, Limits, advice, check, note, risk, wrong
from shardctl.diagnosis.checks.reading import Reading, Source

FSYNC_SECONDS: Final = Limits(3, 10)
DISK_PERCENT: Final = Limits(90, 98)
DISK_BYTES_AMPLE: Final = 10 << 30
"""A disk is not nearly full while it has this much room beyond a copy of the data."""


def _failed(reading: Reading, what: str) -> Finding:
    return wrong(
        f"{what}; writes may be rejected with MISCONF.",
        f"See the server log, and check free space and permissions in {reading.directory}.",
    )


DIRECTORY_DELETED: Final = "was deleted under the server, so the next start would lose the data"


@check("unloaded")
def unloaded(reading: Reading) -> Iterator[Finding]:
    """The start skipped a snapshot or an AOF that may be wanted"""
    kind, directory = reading.info.get("shardis_unloaded_data"), reading.directory
    if kind == "rdb":
        yield wrong(
            f"The snapshot in {directory} was not loaded: the server started with appendonly yes.",
            "To load it instead of the current data, stop the server, and import its copy in "
            "superseded-* with 'shardctl import --force'. The server log has the exact command.",
        )
    elif kind == "aof":
        yield wrong(
            f"The AOF in {directory} was not loaded: the server started with appendonly no.",
            "To load it instead of the current data, restart with --appendonly yes. Do not use "
            "CONFIG SET for this: it overwrites the AOF, and leaves at most a copy in "
            "skipped-aof-*: see the server log. If the AOF is obsolete, delete it and that copy.",
        )


@check("files", Source.CONFIG, Source.FILES)
def files(reading: Reading) -> Iterator[Finding]:
    """The data files are missing or truncated, or would not load"""
    save = "BGREWRITEAOF" if reading.count("aof_enabled") else "BGSAVE"
    for is_fatal, text in reading.file_problems:
        if text.endswith(DIRECTORY_DELETED):
            yield wrong(
                f"{text}.",
                "Do not restart. Copy the data out with 'redis-cli --rdb FILE', or fail over to a "
                "replica.",
            )
        elif is_fatal:
            yield wrong(f"{text}.", f"Run {save} to write new files before a restart.")
        else:
            yield risk(f"{text}.", "This affects the next start.")


@check("snapshot")
def snapshot(reading: Reading) -> Iterator[Finding]:
    """The last snapshot failed"""
    if "shardis_merged_copy_status" in reading.info:
        yield wrong(
            f"{reading.label('dbfilename', 'dump.rdb')} could not be updated, so a copy of "
            "it is not a current backup.",
            f"See the server log, and check free space in {reading.directory}. If you do not need "
            "that file, run 'shardctl config set rdb-merged-copy no'.",
        )
    elif reading.info.get("rdb_last_bgsave_status") == "err":
        yield _failed(reading, "The last snapshot could not be saved")


@check("log")
def aof(reading: Reading) -> Iterator[Finding]:
    """The last AOF write or rewrite failed"""
    if reading.info.get("aof_last_write_status") == "err":
        yield _failed(reading, "The last write to the append-only file failed")
    if reading.info.get("aof_last_bgrewrite_status") == "err":
        yield _failed(reading, "The last rewrite of the append-only file failed")


@check("fsync", limits=FSYNC_SECONDS)
def fsync(reading: Reading) -> Iterator[Finding]:
    """Age of the oldest unsynced AOF write, in seconds"""
    seconds = max((one.get("unsynced_ms", 0) for one in reading.status.shards), default=0) / 1000
    if seconds >= FSYNC_SECONDS.warning:
        yield note(
            f"AOF fsync is {seconds:.0f} s behind.",
            "A power failure would lose these writes. Check the disk's load with 'iostat -x 1'.",
            FSYNC_SECONDS.level(seconds),
        )
    if delays := reading.count("aof_delayed_fsync"):
        yield advice(
            f"The AOF fsync was late {number(delays)} times.",
            "A power failure at such a moment could lose more than a second of writes. Check the "
            "disk's load with 'iostat -x 1'.",
        )


@check("disk", Source.DISK, limits=DISK_PERCENT)
def disk(reading: Reading) -> Iterator[Finding]:
    """Percentage of the disk used, unless 10 GB are spare; or no room or right to save"""
    if (found := list(_disk_problems(reading))) and not reading.is_volatile:
        yield from found
    if size := reading.count("disk_skipped_aof_bytes"):
        yield note(
            f"The skipped-aof-* folders in {reading.directory} hold {human(size)}.",
            "They are copies of AOFs that a start did not load. Delete those that you do not need.",
            Level.ADVICE,
        )


def _disk_problems(reading: Reading) -> Iterator[Finding]:
    if reading.info.get("disk_writable") == "0":
        yield risk(
            f"The server cannot write to {reading.directory}, so the next save will fail.",
            "Give the server's user that directory with chown, or mount it read-write.",
            Level.CRITICAL,
        )
    if not (total := reading.count("disk_total_bytes")):
        return
    free = reading.count("disk_free_bytes")
    data = max(reading.status.used_memory, reading.count("used_memory_uncompressed"))
    percent = 100 * (total - free) / total
    if free < data or (percent >= DISK_PERCENT.warning and free < data + DISK_BYTES_AMPLE):
        yield risk(
            f"The disk of {reading.directory} has {human(free)} of {human(total)} free, and a save "
            f"or an AOF rewrite can need {human(data)}.",
            "Writes fail with MISCONF once it is full. See what takes the space with 'du -h', or "
            "enlarge the volume.",
            max(DISK_PERCENT.level(percent), Level.WARNING),
        )


@check("persistence", Source.CONFIG)
def persistence(reading: Reading) -> Iterator[Finding]:
    """Persistence is off on a server that is not a cache, or that has replicas"""
    if not reading.is_volatile:
        return
    # The remedy would overwrite unloaded files.
    has_files, replication = "shardis_unloaded_data" in reading.info, reading.status.replication
    caches = reading.cache_databases
    is_cache = reading.policy != "noeviction" and (
        not caches or parse_keyspace(reading.info).keys() <= set(caches)
    )
    if reading.status.keys and not is_cache and not has_files:
        yield advice(
            "Persistence is disabled: all data will be lost when the server stops.",
            "To keep the data, run 'shardctl config set appendonly yes', and add that "
            "setting to the config file or command line: a restart ignores the AOF without it.",
        )
    if replication.link is None and replication.replicas:
        yield advice(
            "This primary has no persistence. If it restarts empty, it empties its replicas too.",
            "Enable the AOF with CONFIG SET and in the config file, or do not restart the server "
            "automatically.",
        )


CHECKS: Final = (unloaded, files, snapshot, aof, fsync, disk, persistence)
