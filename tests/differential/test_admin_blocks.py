"""Admin commands inside a MULTI/EXEC block: their replies, and what other clients see."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from pathlib import Path
from threading import Event
from typing import Any

import pytest

from tests.support import processes
from tests.support.patience import until
from tests.support.replicas import OK, PATIENCE_SECONDS, PROMPT, ManualReplica, call, running
from tests.support.resp_client import RespClient, encode, parse
from tests.support.servers import Configuration, Oracle, Server, Shardis
from tests.support.soak import scaled

pytestmark = pytest.mark.long

PAUSE, UNPAUSE = "CLIENT PAUSE 600000 WRITE", "CLIENT UNPAUSE"
DEMOTE, PROMOTE = "REPLICAOF 127.0.0.1 {silent}", "REPLICAOF NO ONE"
FENCE, UNFENCE = "CONFIG SET min-replicas-to-write 9", "CONFIG SET min-replicas-to-write 0"
DENY, ALLOW = "ACL SETUSER writer -incr", "ACL SETUSER writer +incr"
INFO, LOG = "INFO replication", "CONFIG SET appendonly yes"
COMMANDS = [
    *(UNPAUSE, DEMOTE, PROMOTE, "FAILOVER", INFO, "ROLE", FENCE, LOG, DENY, "BGSAVE"),
    *("CONFIG GET replicaof", "CONFIG REWRITE", "CLIENT KILL USER writer", "WAIT 9 0"),
]
SLOW = {"FAILOVER", LOG, "BGSAVE"}
SHOWN = re.compile(rb"^(?:role|master_port|master_link_status|master_failover_state):\S+", re.M)
WRITERS = 4
"""Enough writers that some are on a different worker than the client that runs EXEC."""


class WithFile:
    def command(self) -> list[str]:
        path = Path(self.directory, "server.conf")
        path.touch()
        words = super().command()
        at = words.index("--port")
        return [*words[:at], str(path), *words[at:]]


class Ours(WithFile, Shardis):
    pass


class Theirs(WithFile, Oracle):
    pass


class Side:
    """One side of the comparison, shardis or Redis, with an admin connection to it.

    `silent` is a port with no listener. It replaces `{silent}` in commands.
    """

    def __init__(self, server: Server, silent: int) -> None:
        self.server, self.silent = server, silent
        self.admin = server.client(PATIENCE_SECONDS)
        assert self.ask("ACL SETUSER writer on nopass ~* +@all") == OK

    def words(self, line: str) -> list[str]:
        return line.format(silent=self.silent).split()

    def ask(self, line: str) -> bytes:
        return self.admin.call(*self.words(line))

    def block(self, *lines: str) -> bytes:
        return self.admin.pipeline(map(self.words, ["MULTI", *lines, "EXEC"]))[-1]

    def field(self, section: str, name: str) -> int:
        return int(re.findall(rf"\n{name}:(\d+)", self.ask(f"INFO {section}").decode())[0])

    def writer(self) -> RespClient:
        client = self.server.client(PATIENCE_SECONDS)
        assert client.call("AUTH", "writer", "any") == OK
        return client

    def reset(self) -> None:
        lines = UNPAUSE, "FAILOVER ABORT", PROMOTE, UNFENCE, ALLOW, "DEL a b"
        self.admin.pipeline(map(self.words, lines))

    def stop_saving(self, saves: int) -> None:
        """Turn the AOF off, and wait until no save or AOF rewrite is running or scheduled.

        Also wait for INFO's `rdb_saves` to reach `saves`.
        """
        self.ask("CONFIG SET appendonly no")
        until(lambda: self.field("persistence", "rdb_saves") >= saves)
        until(lambda: not re.search(rb"(progress|scheduled):1", self.ask("INFO persistence")))

    def observe(self, lines: list[str], *, paused: bool, replica: bool) -> list[Any]:
        """Run the commands `lines` in a transaction, and return what clients see of it.

        That is the EXEC reply, the server's state afterwards, and the replies to other clients'
        writes. With `paused`, those writes are sent before the transaction and held by CLIENT
        PAUSE. With `replica`, the server is made a replica first.
        """
        saves = self.field("persistence", "rdb_saves") + 1 if "BGSAVE" in lines else 0
        with contextlib.ExitStack() as stack:
            if "FAILOVER" in lines and not replica:
                stack.enter_context(ManualReplica(self.server)).sync()  # it never catches up
                self.ask("SET lag 1")
            writers = [stack.enter_context(self.writer()) for _ in range(WRITERS)]
            if paused:
                self.ask(PAUSE)
                for writer in writers:
                    writer.send(encode("INCR", "a"))
                until(lambda: self.field("clients", "blocked_clients") == WRITERS)
            if replica:
                self.ask(DEMOTE)
            seen = [comparable(lines, self.block(*lines))]
            if paused and UNPAUSE not in lines:
                seen += [self.ask("GET a"), self.field("clients", "blocked_clients")]
            seen.append(comparable(["ROLE", INFO], self.block("ROLE", INFO)))
            self.ask(UNPAUSE)
            self.ask("FAILOVER ABORT")
            seen.append(sorted(outcome(writer, sent=paused) for writer in writers))
            seen.append(self.ask("MGET a b"))
        self.reset()
        if LOG in lines or "BGSAVE" in lines:
            self.stop_saving(saves)  # a running save would change the reply to a later BGSAVE
        if "FAILOVER" in lines:
            until(lambda: self.field("replication", "connected_slaves") == 0)
        return seen


def outcome(writer: RespClient, *, sent: bool) -> bytes:
    try:
        return writer.read_reply() if sent else writer.call("INCR", "a")
    except ConnectionError:
        return b"closed"


def comparable(lines: list[str], reply: bytes) -> Any:
    """Return the parts of an EXEC reply that must be equal on both servers.

    `lines` are the transaction's commands. Replication offsets, IDs and the handshake state are
    removed from the replies to ROLE and INFO.
    """
    if not reply.startswith(b"*"):
        return reply
    found = []
    for line, node in zip(lines, parse(reply).value, strict=True):
        if line == INFO:
            found.append(SHOWN.findall(node.value))
        else:
            found.append((node.value[0] if line == "ROLE" else node).dump())
    return found


@pytest.fixture(scope="module")
def sides() -> Iterator[tuple[Side, Side]]:
    options = (*PROMPT, "--repl-diskless-sync", "no")
    with contextlib.ExitStack() as stack:
        silent = stack.enter_context(socket.socket())  # a primary that refuses connections
        silent.bind(("127.0.0.1", 0))
        found = []
        for server in (Ours(Configuration(extra=options)), Theirs(*options, "--hz", "500")):
            stack.callback(server.kill)
            found.append(Side(server.start(), silent.getsockname()[1]))
            stack.enter_context(found[-1].admin)
        yield found[0], found[1]


@pytest.fixture
def ours(sides: tuple[Side, Side]) -> Iterator[Side]:
    yield sides[0]
    sides[0].reset()


def compare(sides: tuple[Side, Side], lines: list[str], **state: bool) -> None:
    state = {"paused": False, "replica": False, **state}
    with ThreadPoolExecutor(1) as pool:
        expected = pool.submit(sides[1].observe, lines, **state)
        assert sides[0].observe(lines, **state) == expected.result(), lines


@pytest.mark.extended
def test_every_pair_with_paused_writers(sides: tuple[Side, Side]) -> None:
    for pair in product([PAUSE, *COMMANDS], repeat=2):
        compare(sides, list(pair), paused=True)


@pytest.mark.extended
def test_every_pair_among_data_commands(sides: tuple[Side, Side]) -> None:
    """Run every pair of admin commands, mixed with reads and writes, on shardis and on Redis.

    Each CLIENT PAUSE is short, because no command can end a CLIENT PAUSE ALL early.
    """
    commands = ["CLIENT PAUSE 2 WRITE", "CLIENT PAUSE 2 ALL", *COMMANDS]
    for first, second in product(commands, repeat=2):
        if scaled({first, second} & SLOW, False) and not first.startswith("CLIENT PAUSE"):
            continue
        compare(sides, ["INCR a", first, "MSET a 5 b 6", second, "MGET a b"])


def test_role_changes_on_a_replica(sides: tuple[Side, Side]) -> None:
    for pair in product([UNPAUSE, DEMOTE, PROMOTE, "FAILOVER", INFO, "WAIT 9 0"], repeat=2):
        compare(sides, ["MGET a b", *pair], paused=True, replica=True)


def test_waitaof_does_not_wait_for_an_aof_that_the_block_enables(sides: tuple[Side, Side]) -> None:
    compare(sides, ["INCR a", LOG, "WAITAOF 1 0 0"])


def test_a_promotion_shows_in_the_rest_of_its_block(sides: tuple[Side, Side]) -> None:
    for side in sides:
        with ManualReplica(side.server) as replica:
            replica.sync()
        side.ask(DEMOTE)
        assert b"master_replid2:%b" % replica.replid.encode() in side.block(PROMOTE, INFO)


@contextlib.contextmanager
def load(side: Side) -> Iterator[None]:
    """Pipeline writes in the background during the `with` block. None of them may fail.

    Some of the writes set keys that expire within milliseconds.
    """
    done = Event()

    def write(writer: RespClient) -> None:
        commands = [["INCR", "a"], ["MSET", "c", 1, "d", 1], ["INCR", "b"]]
        commands += [["SET", f"brief{number}", 1, "PX", 1 + number] for number in range(8)]
        with writer:
            while not done.is_set():
                assert not [reply for reply in writer.pipeline(commands) if reply[:1] == b"-"]

    with ThreadPoolExecutor(WRITERS) as pool:
        running = [pool.submit(write, side.writer()) for _ in range(WRITERS)]
        try:
            yield
        finally:
            done.set()
            side.reset()
        for one in running:
            one.result()


def test_the_offset_in_a_block_that_pauses_is_final(ours: Side) -> None:
    with ManualReplica(ours.server) as replica:
        replica.sync()
    with load(ours):
        for lines in [(INFO, PAUSE), (PAUSE, INFO)] * scaled(6, 100):
            offset = re.findall(rb"master_repl_offset:(\d+)", ours.block(*lines))[0]
            assert ours.field("replication", "master_repl_offset") == int(offset)
            ours.ask(UNPAUSE)
            until(lambda old=offset: ours.field("replication", "master_repl_offset") > int(old))


@pytest.mark.parametrize("pair", [(FENCE, UNFENCE), (DENY, ALLOW), (DEMOTE, PROMOTE)])
def test_writers_never_see_the_middle_of_a_block(ours: Side, pair: tuple[str, str]) -> None:
    with load(ours):
        for _ in range(scaled(8, 200)):
            assert ours.block(*pair) == b"*2\r\n" + OK * 2


def test_concurrent_blocks_take_turns(ours: Side) -> None:
    def work(number: int) -> None:
        name = "slowlog-max-len"
        block = [["MULTI"], ["CONFIG", "SET", name, number], ["INCR", "a"], ["CONFIG", "GET", name]]
        with ours.writer() as client:
            for _ in range(20):
                assert client.pipeline([*block, ["EXEC"]])[-1].endswith(encode(name, number))
                assert client.call("CONFIG", "SET", name, 0) == OK

    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(work, range(1, WRITERS + 1)))
    assert ours.ask("GET a") == b"$2\r\n%d\r\n" % (20 * WRITERS)


def test_a_block_that_had_to_wait_is_admitted_again(ours: Side) -> None:
    """Two transactions race: one writes, and the other makes the server a replica.

    The write must either run while the server is still a primary, or fail with READONLY.
    """
    for _ in range(10):
        with ours.writer() as other:
            other.pipeline([["MULTI"], ["INCR", "a"], ["ROLE"]])
            ours.admin.pipeline([["MULTI"], ours.words(DEMOTE)])
            ours.admin.send(encode("EXEC"))
            reply = other.call("EXEC")
        assert ours.admin.read_reply() == b"*1\r\n" + OK
        assert b"master" in reply or b"because of: READONLY" in reply
        ours.reset()


def test_a_client_that_half_closes_during_a_block_gets_its_replies(ours: Side) -> None:
    with ours.writer() as client:
        ours.admin.pipeline([["MULTI"], ["ROLE"], ["DEBUG", "SLEEP", "0.3"]])
        ours.admin.send(encode("EXEC"))
        ours.admin.is_quiet(0.1)
        client.send(encode("INCR", "a"))
        client.end_sending()
        assert client.read_to_end() == b":1\r\n"
        assert ours.admin.read_reply().endswith(OK)


@pytest.mark.parametrize("command", ["ROLE", UNFENCE])
def test_blocks_run_although_their_clients_close_at_once(
    sides: tuple[Side, Side], command: str
) -> None:
    lines = ["INCR b", *["MULTI", command, "INCR a", "EXEC"] * 2, "INCR b"]
    for side in sides:
        for _ in range(10):
            with side.server.client(PATIENCE_SECONDS) as client:
                client.send(b"".join(encode(*line.split()) for line in lines))
        until(lambda side=side: side.ask("MGET a b") == encode(20, 20))
        until(lambda side=side: side.field("clients", "connected_clients") == 1)
        side.reset()


@pytest.mark.parametrize("keys", ["0", "1 a"])
@pytest.mark.parametrize("in_block", [False, True])
def test_scripts_run_although_their_clients_close_at_once(
    sides: tuple[Side, Side], keys: str, in_block: bool
) -> None:
    script = f"EVAL redis.call('move','c',1);redis.call('incr','a');redis.call('incr','b') {keys}"
    lines = ["MULTI", script, "EXEC"] if in_block else ["PING", script]
    for side in sides:
        for count in range(1, 6):
            with side.server.client(PATIENCE_SECONDS) as client:
                client.send(b"".join(encode(*line.split()) for line in lines * count))
        until(lambda side=side: side.ask("MGET a b") == encode(15, 15))
        until(lambda side=side: side.field("clients", "connected_clients") == 1)
        side.reset()


def test_a_closed_client_does_not_wait_for_the_pause_of_its_block(sides: tuple[Side, Side]) -> None:
    lines = ["MULTI", "ROLE", "EXEC", "MULTI", "INCR a", PAUSE, "EXEC", "INCR a"]
    for side in sides:
        with side.server.client(PATIENCE_SECONDS) as client:
            client.send(b"".join(encode(*line.split()) for line in lines))
        until(lambda side=side: side.ask("GET a") == b"$1\r\n1\r\n")
        until(lambda side=side: side.field("clients", "connected_clients") == 1)
        side.ask(UNPAUSE)
        assert side.ask("GET a") == b"$1\r\n1\r\n"
        side.reset()


def test_a_script_in_a_block_can_be_killed(ours: Side) -> None:
    with ours.writer() as other:
        ours.admin.pipeline(
            [
                ["MULTI"],
                ["CONFIG", "SET", "busy-reply-threshold", 50],
                ["EVAL", "while true do end", 0],
                ["CONFIG", "SET", "busy-reply-threshold", 5000],
            ]
        )
        ours.admin.send(encode("EXEC"))
        until(lambda: other.call("SCRIPT", "KILL") == OK)
    assert b"killed" in ours.admin.read_reply()


@pytest.mark.distributed
def test_sentinels_block_does_not_wait_for_a_stopped_shard(ours: Side) -> None:
    with ours.writer() as writer, processes.stopped(ours.server.shard_pids()[0]):
        writer.send(encode("MSET", "a", 1, "b", 1))
        replies = ours.block(DEMOTE, "CONFIG REWRITE", "CLIENT KILL TYPE normal")
        assert replies == b"*3\r\n" + OK * 2 + b":1\r\n"
    until(lambda: ours.ask("SET a 1").startswith(b"-READONLY"))


@pytest.mark.distributed
def test_a_block_ends_with_its_worker() -> None:
    with running() as server, server.client(PATIENCE_SECONDS) as client:
        workers = server.worker_pids().values()
        client.pipeline([["MULTI"], ["ROLE"], ["DEBUG", "SLEEP", 1]])
        client.send(encode("EXEC"))
        assert client.is_quiet(0.3)
        for pid in workers:
            os.kill(pid, signal.SIGKILL)
        until(lambda: call(server, "SET", "a", 1) == OK)
