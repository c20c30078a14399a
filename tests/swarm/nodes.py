"""One shardis server that can be inspected, crashed and restarted on the same files."""

from __future__ import annotations

import contextlib
import errno
import json
import os
import re
import signal
import sys
from collections.abc import Callable, Iterator
from random import Random
from typing import Any

from tests.bus.fleet import node_port
from tests.sentinel.fleet import plain
from tests.support import patience, processes
from tests.support.faulty_disk import FaultyDisk
from tests.support.resp_client import parse
from tests.support.servers import Server

PROGRESS_SECONDS = 45.0
"""The time limit for waits. It is under a minute, after which a full sync would hide a stall."""
TITLES = {
    "router": "shardis-server",
    "shard": r"shardis-s\d+",
    "worker": r"shardis-w\d+",
    "replicator": "shardis-repl.*",
    "bus": "shardis-bus",
}


def until(
    what: str,
    condition: Callable[[], Any],
    seconds: float = PROGRESS_SECONDS,
    progress: Callable[[], int] = lambda: 0,
) -> Any:
    """Poll `condition` and return its first true result, or fail with `what` after `seconds`.

    A ConnectionError, as from a restarting process, counts as false. The time limit restarts
    whenever the result of `progress` increases.
    """
    return patience.until(condition, seconds, what, (ConnectionError,), progress)


class Node(Server):
    """A server in the swarm.

    `settings` has the directives for its next start. They override a *.conf file in its directory.
    """

    patience = PROGRESS_SECONDS

    def __init__(self, name: str, settings: dict[str, Any], knobs: str = "") -> None:
        super().__init__(name)
        self.port = node_port()
        self.settings = settings
        self.data = self.directory / "data"
        self.data.mkdir()
        self.knobs = knobs
        self.disk = FaultyDisk(self.directory / "disk")

    def environment(self) -> list[str]:
        return [f"SHARDIS_DISK_TRACE={self.directory}", f"SHARDIS_KNOBS={self.knobs}"]

    def command(self) -> list[str]:
        settings = {"port": self.port, "bind": "127.0.0.1", "dir": self.data, **self.settings}
        words = [*self.disk.prefix, *self.environment(), sys.executable, "-m", "router.main"]
        words += map(str, self.directory.glob("*.conf"))
        for name, value in settings.items():
            words += [f"--{name}", *str(value).split(" ")]
        return words

    def boot(self) -> None:
        self.start(wait=False)
        self.await_loaded()

    def restart(self) -> None:
        """Shut down cleanly, and start again."""
        if self.has_aof:
            self.await_complete_aof()
        with contextlib.suppress(ConnectionError):
            reply = self.ask("SHUTDOWN", "NOSAVE" if self.has_aof else "SAVE")
            raise AssertionError(f"SHUTDOWN failed: {reply}")
        until(f"{self.name} exits", lambda: not self.pids(), self.patience)
        assert self._running().wait() == 0
        self.boot()

    def ask(self, *words: str | int) -> Any:
        """Run a command and return its decoded reply. An error is a string starting with "-"."""
        with self.client(self.patience) as client:
            reply = parse(client.pipeline([("READONLY",), words])[1])
        return f"-{plain(reply)}" if reply.kind == "-" else plain(reply)

    def insist(self, *words: str | int) -> Any:
        """Retry a command until its reply is not an error, and return that reply decoded."""
        replies = []

        def is_accepted() -> bool:
            replies.append(self.ask(*words))
            return not str(replies[-1]).startswith("-")

        try:
            until(f"{self.name} accepts {str(words)[:200]}", is_accepted, self.patience)
        except AssertionError as error:
            error.add_note(f"last reply: {replies[-1:]}")
            raise
        return replies[-1]

    def configure(self, name: str, value: str | int) -> None:
        self.insist("CONFIG", "SET", name, value)
        self.settings[name] = value

    def fields(self, *sections: str) -> dict[str, str]:
        return dict(re.findall(r"^(\w+):(.*)\r$", self.ask("INFO", *sections), re.MULTILINE))

    def await_fields(self, section: str, **wanted: object) -> None:
        items = {name: str(value) for name, value in wanted.items()}.items()
        until(
            f"{self.name} has {wanted}",
            lambda: items <= self.fields(section).items(),
            self.patience,
        )

    def position(self) -> tuple[str, int]:
        fields = self.fields("replication")
        return fields["master_replid"], int(fields["master_repl_offset"])

    def await_position(self, replid: str, offset: int) -> None:
        """Wait until this server has the replication ID `replid` and has reached `offset`.

        It may be past `offset`, because even a paused primary replicates PINGs.
        """

        def has_arrived() -> bool:
            history, reached = self.position()
            return history == replid and reached >= offset

        until(f"{self.name} reaches offset {offset} of {replid}", has_arrived, self.patience)

    def slots_moved(self) -> int:
        return sum(job["slots_moved"] for job in self.report("MOVES"))

    def await_resize(self) -> None:
        until(
            f"{self.name} is resized",
            lambda: not self.report("SHARDS")["changing"],
            progress=self.slots_moved,
        )

    def report(self, subcommand: str) -> Any:
        return json.loads(self.insist("SHARDIS", subcommand))

    @property
    def shard_count(self) -> int:
        count = self.settings["shards"]
        return self.report("SHARDS")["shards"] if count == "auto" else count

    def some_shard(self, random: Random) -> int:
        """Return a random shard index.

        With `shards auto`, always return 0, because the server may remove any other shard.
        """
        return 0 if self.settings["shards"] == "auto" else random.randrange(self.shard_count)

    @property
    def has_aof(self) -> bool:
        return self.settings["appendonly"] == "yes"

    @property
    def is_damaged(self) -> bool:
        return "damaged_reason" in self.fields("replication")

    def is_loaded(self) -> bool:
        fields = self.fields("persistence", "shards", "workers")
        states = re.findall(r"\bstate=(\w+)", " ".join(fields.values()))
        return fields.get("loading") == "0" and set(states) == {"up"}

    def await_loaded(self) -> None:
        what = f"all processes of {self.name} are up"
        until(what, lambda: self.ended or self.is_loaded(), self.patience)
        assert not self.ended, f"{self.name} exited"

    def await_complete_aof(self) -> None:
        self.await_fields(
            "persistence",
            aof_enabled=1,
            aof_rewrite_in_progress=0,
            aof_rewrite_scheduled=0,
            aof_last_write_status="ok",
        )

    def pids_of(self, role: str) -> list[int]:
        found = filter(None, map(processes.process, self.pids()))
        named = sorted((one.name, one.pid) for one in found)
        return [pid for name, pid in named if re.fullmatch(TITLES[role], name)]

    def crash(self) -> None:
        """kill -9 the router, which takes the other processes with it. The files stay."""
        pids = self.pids()
        self._running().kill()
        self._running().wait()
        assert not processes.wait_gone(pids, PROGRESS_SECONDS)

    def crash_child(self, pid: int) -> None:
        """kill -9 a child process, and wait until the router has noticed."""
        with contextlib.suppress(ProcessLookupError):  # an unused replicator exits by itself
            os.kill(pid, signal.SIGKILL)
        until(f"{pid} is replaced", lambda: f"pid={pid}," not in self.ask("INFO", "everything"))

    @contextlib.contextmanager
    def full_disk(self) -> Iterator[None]:
        faults = self.directory / "faults"
        faults.write_text(f"reserve {errno.ENOSPC} /data/\nwrite {errno.ENOSPC} /data/\n")
        try:
            yield
        finally:
            faults.unlink()
