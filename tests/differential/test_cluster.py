"""In cluster mode, a shard replies on its own port as a Redis Cluster node does.

The tests send both servers CLUSTER subcommands, scripts and random commands. Before replies are
compared, node IDs and ports are replaced with placeholders such as `id0`. Whatever varies between
runs of Redis is ignored: node order, ping times, bus message counts, and when a node learns its
peers' epochs.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import pytest

from tests.differential.conftest import is_72
from tests.differential.machine import CASE_COMMANDS, Machine, minimise, reproduction, steps
from tests.differential.test_differential import COMMANDS, SEED
from tests.support.resp_client import parse
from tests.support.servers import ClusterOracle, Configuration, Oracle, Server, ServerPool

pytestmark = pytest.mark.usefixtures("ours_only")
SHARDS = 3
MODE = ("--cluster-enabled", "yes", "--redis-version", "7.2.6")  # like the oracle
RANGES = [(0, 5460), (5461, 10921), (10922, 16383)]
CALLS = [
    ("CLUSTER", "SLOTS"),
    ("CLUSTER", "NODES"),
    ("CLUSTER", "SHARDS"),
    ("CLUSTER", "INFO"),
    ("CLUSTER", "MYID"),
    ("CLUSTER", "KEYSLOT", "{user}x"),
    ("CLUSTER", "COUNTKEYSINSLOT", "16384"),
    ("CLUSTER", "COUNTKEYSINSLOT", "-1"),
    ("CLUSTER", "COUNTKEYSINSLOT", "x"),
    ("CLUSTER", "COUNTKEYSINSLOT", "0"),
    ("CLUSTER", "GETKEYSINSLOT", "0", "-1"),
    ("CLUSTER", "GETKEYSINSLOT", "0", "x"),
    ("CLUSTER", "GETKEYSINSLOT", "0", "10"),
    ("CLUSTER", "REPLICAS", "nosuch"),
    ("CLUSTER", "SLAVES", "nosuch"),
    ("CLUSTER", "COUNT-FAILURE-REPORTS", "nosuch"),
    ("CLUSTER", "NOSUCH"),
    ("CLUSTER", "SLOTS", "x"),
    ("CLUSTER",),
    ("READONLY",),
    ("READWRITE",),
    ("ASKING",),
    ("READONLY", "x"),
    ("SET", "a", "v"),
    ("GET", "foo"),
    ("MGET", "a", "b"),
    ("MSET", "a", "1", "b"),
    ("DEL", "{x}1", "{x}2"),
    ("OBJECT", "ENCODING", "a"),
    ("OBJECT", "ENCODING"),
    ("RENAME", "a", "b"),
    ("MOVE", "a", "1"),
    ("SWAPDB", "0", "1"),
    ("SELECT", "1"),
    ("SELECT", "x"),
    ("SELECT", "0"),
    ("LCS", "a", "b"),
    ("DBSIZE",),
    ("INFO", "cluster"),
]


@pytest.fixture(scope="module")
def oracles() -> Iterator[list[Oracle]]:
    """A cluster of three redis-servers."""
    made = [ClusterOracle(owns_all=False) for _ in range(SHARDS)]
    try:
        for index, (one, (first, last)) in enumerate(zip(made, RANGES, strict=True)):
            one.start()
            with one.client() as client:
                assert client.call("CLUSTER", "ADDSLOTSRANGE", first, last) == b"+OK\r\n"
                assert client.call("CLUSTER", "SET-CONFIG-EPOCH", index + 1) == b"+OK\r\n"
        for one in made[1:]:
            with one.client() as client:
                assert client.call("CLUSTER", "MEET", "127.0.0.1", made[0].port) == b"+OK\r\n"
        for one in made:
            one.wait_ok()
            with one.client() as client:
                while client.call("CLUSTER", "NODES").count(b" connected ") < SHARDS:
                    pass
        yield list(made)
    finally:
        for one in made:
            one.kill()


def names(server: Server) -> dict[str, str]:
    """Map each node's ID, port and bus port to a placeholder such as `id0`, `port0` or `bus0`."""
    with server.client() as client:
        text = client.call("CLUSTER", "NODES").decode()
    found = re.findall(r"([0-9a-f]{40}) [0-9.]+:(\d+)@(\d+)\S* .* connected (\d+)-", text)
    replaced = {}
    for number, (name, port, bus, _) in enumerate(sorted(found, key=lambda node: int(node[3]))):
        replaced |= {name: f"id{number}", port: f"port{number}", bus: f"bus{number}"}
    assert len(found) == SHARDS, text
    return replaced


def normalise(call: tuple[str, ...], raw: bytes, replaced: dict[str, str]) -> Any:
    kind = raw[:1]
    text = re.sub(
        r"[0-9a-f]{40}|\b\d{4,5}\b", lambda found: replaced.get(found[0], found[0]), raw.decode()
    )
    if call == ("CLUSTER", "NODES"):
        # Mask the ping-sent and pong-recv times.
        lines = re.sub(r"- \d+ \d+ (\d+) ", r"- <ping> <pong> \1 ", text).splitlines()
        # RESP3's "txt:" prefix is on the first line, whichever node that is.
        return kind, sorted(line.removeprefix("txt:") for line in lines[1:])
    if call == ("CLUSTER", "INFO"):
        text = re.sub(r"(messages_(?:sent|received)):\d+", r"\1:<count>", text)
        return kind, re.sub(r"cluster_stats_messages_\w+_(?:sent|received):\d+\r\n", "", text)[8:]
    if call == ("CLUSTER", "SHARDS"):
        return kind, sorted(re.split(r"(?=\*4\r\n\$5\r\nslots|%2\r\n\$5\r\nslots)", text))
    return text


@pytest.mark.parametrize("resp", [2, 3], ids=["resp2", "resp3"])
@pytest.mark.parametrize("node", range(SHARDS))
def test_a_node_answers_as_one_of_redis(
    node: int, resp: int, oracles: list[Oracle], server_pool: ServerPool
) -> None:
    ours = server_pool.get(Configuration(shards=SHARDS, extra=MODE))
    ours_at, theirs_at = ours.node(node), oracles[node]
    replaced = names(ours_at), names(theirs_at)
    calls = list(CALLS)
    if is_72(theirs_at):
        calls.append(("CLUSTER", "MYSHARDID", "x"))
    with ours_at.client(resp=resp) as mine, theirs_at.client(resp=resp) as theirs:
        for call in calls:
            got = normalise(call, mine.call(*call), replaced[0])
            expected = normalise(call, theirs.call(*call), replaced[1])
            assert got == expected, call


@pytest.mark.parametrize("call", [("CLUSTER", "SLOTS"), ("CLUSTER", "SHARDS")])
def test_hostnames_are_announced_as_by_redis(
    call: tuple[str, ...], oracles: list[Oracle], server_pool: ServerPool
) -> None:
    """CLUSTER SLOTS and SHARDS show hostnames and endpoint types as Redis does."""
    ours = server_pool.get(Configuration(shards=SHARDS, extra=MODE))
    reset = {"cluster-announce-hostname": "", "cluster-preferred-endpoint-type": "ip"}
    cases = [
        {"cluster-announce-hostname": "host.example"},
        {"cluster-preferred-endpoint-type": "hostname"},
        {"cluster-preferred-endpoint-type": "unknown-endpoint"},
        {"cluster-announce-hostname": ""},
        {"cluster-preferred-endpoint-type": "hostname"},
    ]

    # Compare only the queried node's own entry. CONFIG SET applies to all our shards at once,
    # whereas Redis's other nodes learn of it by gossip.
    def own_part(server: Server, resp: int) -> str:
        raw = client_call(server, resp, *call)
        parsed = parse(raw)
        dumped = [item.dump() for item in parsed.value]
        name = next(key for key, value in names_of(server).items() if value == "id0").encode()
        return normalise((), next(item for item in dumped if name in item), names_of(server))

    def client_call(server: Server, resp: int, *args: str) -> bytes:
        with server.client(resp=resp) as client:
            return client.call(*args)

    known = {id(ours): names(ours.node(0)), id(oracles[0]): names(oracles[0])}

    def names_of(server: Server) -> dict[str, str]:
        return known.get(id(server), known[id(ours)])

    pair = ours.node(0), oracles[0]
    try:
        for case in cases:
            for resp in (2, 3):
                found = []
                for server in pair:
                    for name, value in case.items():
                        reply = client_call(server, 2, "CONFIG", "SET", name, value)
                        assert reply == b"+OK\r\n", reply
                    found.append(own_part(server, resp))
                assert found[0] == found[1], (case, resp)
    finally:
        for server in pair:
            for name, value in reset.items():
                client_call(server, 2, "CONFIG", "SET", name, value)


@pytest.fixture(scope="module")
def lonely_oracle() -> Iterator[Oracle]:
    """A redis-server in cluster mode that owns all slots."""
    server = ClusterOracle()
    server.start()
    yield server
    server.stop()


@pytest.mark.parametrize("resp", [2, 3], ids=["resp2", "resp3"])
def test_replies_at_a_shard_port_equal_those_of_redis(
    resp: int, lonely_oracle: Oracle, server_pool: ServerPool
) -> None:
    configuration = Configuration(shards=1, extra=MODE)
    machine = Machine(
        server_pool.get(configuration).node(0),
        lonely_oracle,
        resp=resp,
        oracle_is_72=is_72(lonely_oracle),
    )
    for number in range(max(1, COMMANDS // CASE_COMMANDS)):
        seed = f"{SEED}:{configuration}:{resp}:{number}"
        case = steps(seed)
        found = machine.run(case)
        if found is not None:
            small = minimise(machine, case, found)
            again = machine.run(small) or found
            pytest.fail(reproduction(seed, resp, small, again), pytrace=False)


def script(text: str, *rest: str, flags: str | None = None) -> tuple[str, ...]:
    """Build an EVAL of the Lua code `text`. `rest` is numkeys, the keys and the arguments.

    If `flags` is given, the script starts with the line `#!lua <flags>`.
    """
    return "EVAL", text if flags is None else f"#!lua {flags}\n{text}", *rest


SET_B = "return redis.call('SET', 'b', 1)"
LIBRARY = """#!lua name=cluster
local function set(keys, args) return redis.call('SET', args[1], 1) end
redis.register_function('plain', set)
redis.register_function{function_name='crosses', callback=set, flags={'allow-cross-slot-keys'}}
redis.register_function{function_name='alone', callback=set, flags={'no-cluster'}}
redis.register_function{function_name='reads', callback=set, flags={'no-writes'}}
"""
# These go to node 0, which owns the keys "b" (slot 3300) and "f" (slot 3168), but not "a".
SCRIPTS: list[tuple[str, ...]] = [
    script("return redis.call('SET', KEYS[1], 1)", "1", "b"),
    script("return redis.call('SET', KEYS[1], 1)", "1", "a"),
    script("return 1", "2", "b", "f"),
    script("return 1", "2", "b", "a"),
    script("return 1", "1"),
    script("return 1", "x"),
    script(SET_B, "0"),
    script(SET_B, "1", "f"),
    script("return redis.call('GET', 'a')", "0"),
    script("return redis.call('GET', 'a')", "1", "b"),
    script("return redis.pcall('GET', 'a').err", "1", "b"),
    script("redis.call('SET', 'b', 2) return redis.call('GET', 'a')", "1", "b"),
    ("GET", "b"),
    script("return redis.call('MGET', 'b', 'f')", "0"),
    script("return redis.call('MGET', '{b}1', '{b}2')", "0"),
    script("return redis.call('MSET', 'b', 1, 'a', 2)", "1", "b"),
    script(SET_B, "1", "f", flags=""),
    script(SET_B, "0", flags=""),
    script("redis.call('SET', 'f', 1) " + SET_B, "0", flags=""),
    script(SET_B, "1", "f", flags="flags=allow-cross-slot-keys"),
    script("return 1", "2", "b", "f", flags="flags=allow-cross-slot-keys"),
    script("return redis.call('GET', 'a')", "0", flags="flags=allow-cross-slot-keys"),
    script("return 1", "0", flags="flags=no-cluster"),
    script("return 1", "1", "a", flags="flags=no-cluster"),
    script(SET_B, "1", "b", flags="flags=no-writes"),
    ("EVAL_RO", "return redis.call('GET', 'a')", "0"),
    ("EVAL_RO", "return redis.call('GET', 'b')", "1", "b"),
    ("EVALSHA", "0" * 40, "1", "a"),
    ("EVALSHA", "0" * 40, "1", "b"),
    script("return redis.call('SELECT', 1)", "0"),
    script("return redis.call('SELECT', 0)", "0"),
    script("return redis.call('KEYS', '*nothing*')", "0"),
    script("return redis.call('CLUSTER', 'KEYSLOT', 'a')", "0"),
    script("return string.sub(redis.call('CLUSTER', 'INFO'), 1, 100)", "0"),
    script("return redis.call('READONLY')", "0"),
    script("return redis.call('ASKING')", "0"),
    script("return redis.call('MOVE', 'b', 1)", "0"),
    script("return redis.call('SORT', 'list{b}', 'BY', 'w*')", "0"),
    script("return redis.call('SORT', 'list{b}', 'GET', 'w*')", "0"),
    script("return redis.call('PUBLISH', 'a', 'x')", "0"),
    script("return redis.call('SPUBLISH', 'b', 'x')", "0"),
    script("return redis.call('SPUBLISH', 'a', 'x')", "0"),
    ("MULTI",),
    script(SET_B, "1", "b"),
    script(SET_B, "1", "f"),
    ("EXEC",),
    ("MULTI",),
    script(SET_B, "1", "f"),
    script("return redis.call('GET', 'a')", "0"),
    ("EXEC",),
    ("MULTI",),
    script(SET_B, "1", "a"),
    ("EXEC",),
    ("FUNCTION", "LOAD", "REPLACE", LIBRARY),
    *(("FCALL", name, *rest)
      for name in ("plain", "crosses", "alone", "reads")
      for rest in (("1", "b", "b"), ("1", "f", "b"), ("0", "b"), ("0", "a"), ("1", "a", "a"),
                   ("2", "b", "f", "b"))),
    ("FCALL_RO", "plain", "1", "b", "b"),
    ("FCALL_RO", "reads", "1", "b", "b"),
    ("FUNCTION", "DELETE", "cluster"),
    ("SCRIPT", "DEBUG", "NO"),
]  # fmt: skip


@pytest.mark.parametrize("resp", [2, 3], ids=["resp2", "resp3"])
def test_scripts_at_a_node_are_answered_as_by_one_of_redis(
    resp: int, oracles: list[Oracle], server_pool: ServerPool
) -> None:
    ours = server_pool.get(Configuration(shards=SHARDS, extra=MODE)).node(0)
    theirs = oracles[0]
    replaced = names(ours), names(theirs)
    with ours.client(resp=resp) as mine, theirs.client(resp=resp) as other:
        for client in (mine, other):
            client.call("FLUSHALL")
            client.call("SCRIPT", "FLUSH")
        differ = []
        for call in SCRIPTS:
            got = normalise(call, mine.call(*call), replaced[0])
            expected = normalise(call, other.call(*call), replaced[1])
            if got != expected:
                differ.append((call, got, expected))
        assert not differ, "\n".join(map(str, differ))


@pytest.mark.parametrize("command", ["XREAD", "XREADGROUP GROUP g c"])
def test_a_syntax_error_in_xread_precedes_redirection(
    command: str, oracles: list[Oracle], server_pool: ServerPool
) -> None:
    ours = server_pool.get(Configuration(shards=SHARDS, extra=MODE)).node(0)
    with ours.client() as mine, oracles[0].client() as other:
        for options in ("", "x", "COUNT", "count 1 BLOCK 1 NOACK", "COUNT\0x 1", "COUNTS 1"):
            for streams in ("a 0", "a b 0 0"):
                call = f"{command} {options} STREAMS {streams}".split()
                assert mine.call(*call).split()[:2] == other.call(*call).split()[:2], call
