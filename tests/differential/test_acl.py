"""ACL commands get the same replies as in Redis 7.2, byte for byte.

The expected replies to SCRIPTS come from a recording in tests/data, because the installed Redis may
be 7.0, which words nearly all of them differently. If SHARDIS_ORACLE is the path of a Redis 7.2,
the recording is checked against it too. After changing SCRIPTS, record them again:

    SHARDIS_ORACLE=... python -m tests.differential.test_acl

test_acl_fuzz.py tests random rules and commands.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence

import pytest

from tests.differential.conftest import is_72
from tests.meta.sources import ROOT
from tests.support.modules import without_modules
from tests.support.resp_client import RespClient
from tests.support.servers import Configuration, Oracle, Server, Shardis

Call = str | tuple[bytes | str, ...]
Script = Sequence[tuple[int, Call]]
# The parts of ACL LOG that vary between servers: most of the client info, times and entry IDs.
CLIENT_LINE = re.compile(rb"\$\d+\r\nid=.* cmd=(\S+) user=(\S+) .*\r\n")
LOG_VALUES = re.compile(
    rb"(age-seconds|entry-id|timestamp-created|timestamp-last-updated)\r\n(?:\$\d+\r\n|[:,])[\d.e-]+"
)
GONE = b"(gone)"
RECORD = ROOT / "tests/data/acl-7.2.json"


def alone(*calls: Call) -> Script:
    return [(0, call) for call in calls]


SCRIPTS: dict[str, Script] = {
    "names and passwords": alone(
        "ACL WHOAMI", "ACL USERS", "ACL SETUSER alice on >one >two", "AUTH alice three",
        "AUTH alice one", "AUTH default x", "AUTH alice two", "AUTH default x",
        "ACL SETUSER alice <one", "AUTH alice one", "ACL SETUSER alice <one",
        "ACL SETUSER alice !abc", "ACL SETUSER alice #abc", "ACL SETUSER alice off",
        "AUTH alice two", "ACL SETUSER alice on nopass", "AUTH alice any", "AUTH default",
        "ACL SETUSER alice resetpass", "AUTH alice any", "HELLO 3 AUTH alice x",
        ("ACL", "SETUSER", "bob", "on", b">\0\xff b"), ("AUTH", "bob", b"\0\xff b"),
        ("ACL", "SETUSER", "a b"), ("ACL", "SETUSER", b"a\0"), "AUTH bob", "AUTH a b c",
    ),
    "rules": alone(
        "ACL SETUSER u +nosuch", "ACL SETUSER u +@nosuch", "ACL SETUSER u -nosuch",
        "ACL SETUSER u +config|nosuch", "ACL SETUSER u +config|get|x", "ACL SETUSER u +select|",
        "ACL SETUSER u -select|0", "ACL SETUSER u +", "ACL SETUSER u word", "ACL SETUSER u %~x",
        "ACL SETUSER u %RR~x", "ACL SETUSER u %rw~x %W~y %R~y", "ACL SETUSER u ~* ~x",
        "ACL SETUSER u &* &x", "ACL SETUSER u allchannels", "ACL SETUSER u &x",
        ("ACL", "SETUSER", "u", "~a b"), ("ACL", "SETUSER", "u", "&a\tb"), "ACL SETUSER u (~x",
        "ACL SETUSER u (~x +get )", "ACL SETUSER u (word)", ("ACL", "SETUSER", "u", ""),
        "ACL GETUSER nobody", "ACL DELUSER nobody", "ACL DELUSER u default", "ACL DELUSER u u",
        "ACL SETUSER u (~x +get) clearselectors reset", "ACL SETUSER", "ACL NOSUCH", "ACL",
        "ACL CAT", "ACL CAT nosuch", "ACL CAT a b", "ACL GENPASS 0", "ACL GENPASS x",
        "ACL GENPASS 5000", "ACL GENPASS 1 2", "ACL LOAD", "ACL SAVE", "ACL LOG x", "ACL LOG 1 2",
    ),
    "commands and keys": alone(
        "ACL SETUSER u on nopass -@all +@string +auth +select|1 +debug|object ~app:* %R~read:* "
        "%W~write:*", "AUTH u x", "SET app:1 1", "GET app:1", "SET other 1", "GET read:1",
        "SET read:1 1", "SET write:1 1", "GET write:1", "SET write:1 1 GET", "APPEND write:1 x",
        "GETDEL read:1", "MGET app:1 read:2 app:3", "MGET app:1 other", "MSET app:1 1 write:2 2",
        "MSET app:1 1 read:2 2", "DEL app:1", "PING", "SELECT 0", "SELECT 1", "CONFIG GET x",
        "NOSUCH", "GET", "AUTH default x",
    ),
    "selectors": alone(
        "ACL SETUSER u on nopass +get ~a (+set ~b) (+get +set %R~c)", "AUTH u x", "GET a",
        "SET a 1",
        "SET b 1", "GET b", "GET c", "SET c 1", "DEL a", "MGET a b", "AUTH default x",
        "ACL DRYRUN u get a", "ACL DRYRUN u set a 1", "ACL DRYRUN u mget a", "ACL DRYRUN u get b",
        "ACL DRYRUN u get", "ACL DRYRUN u nosuch", "ACL DRYRUN nobody get a", "ACL DRYRUN u ping",
    ),
    "keys of all kinds": alone(
        "ACL SETUSER u on nopass +@all %R~r* %W~w* ~b*",
        *(
            f"ACL DRYRUN u {call}"
            for call in (
                "copy r w", "copy w r", "rename r w", "rename b b", "zunionstore w 2 r r",
                "zunionstore w 2 r w", "zunionstore r 1 r", "zunion 2x r w", "sort r",
                "sort r store w",
                "sort r store r", "sort_ro r", "xread streams r r 0 0",
                "xread count 1 streams r w 0 0",
                "xread streams r w 0", "bitfield r get u8 0", "bitfield w set u8 0 1",
                "bitfield b set u8 0 1",
                "lmpop 2 b b left", "lmpop 2 b r left", "georadius r 0 0 1 m store w",
                "georadius r 0 0 1 m store r", "object encoding x", "exists x", "exists r",
                "type w",
                "strlen w", "ttl x", "touch r w", "pfcount r", "pfmerge w r",
                "bitop and w r r", "bitop and w w r", "smove b b x", "memory usage x", "zdiff 0 r",
            )
        ),
    ),
    "transactions": alone(
        "ACL SETUSER u on nopass +@transaction +set +get +auth ~a", "AUTH u x", "MULTI", "SET a 1",
        "GET b", "EXEC", "MULTI", "SET a 1", "DEL a", "EXEC", "MULTI", "SET a 1", "GET a", "EXEC",
        "MULTI", "AUTH default x", "SET b 1", "GET b", "EXEC", "AUTH u x", "MULTI",
        "AUTH default x",
        "AUTH u x", "SET a 2", "EXEC", "WATCH b", "WATCH a", "AUTH default x",
    ),
    "rights lost between queueing and EXEC": [
        (0, "ACL SETUSER u on nopass +@all ~*"), (1, "AUTH u x"), (1, "MULTI"), (1, "SET a 1"),
        (1, "SET b 1"), (1, "SET c 1"), (1, "MGET a b c"), (1, "PING"),
        (0, "ACL SETUSER u resetkeys ~a ~c"), (1, "EXEC"), (1, "MULTI"), (1, "SET a 1"),
        (1, "GET a"), (0, "ACL SETUSER u -set"), (1, "EXEC"), (0, "MGET a b c"),
    ],
    "rights lost while it waits": [
        (0, "ACL SETUSER u on nopass +@all ~*"), (1, "AUTH u x"), (0, "DEL list"),
        (1, "SEND BLPOP list 0"), (0, "WAIT-BLOCKED"), (0, "ACL SETUSER u -blpop"),
        (0, "RPUSH list x"), (1, "READ"), (1, "PING"), (0, "LRANGE list 0 -1"),
        (0, "ACL SETUSER u +blpop"), (0, "DEL list"), (1, "SEND BLPOP list 0"), (0, "WAIT-BLOCKED"),
        (0, "ACL SETUSER u resetkeys ~other"), (0, "RPUSH list x"), (1, "READ"), (0, "ACL LOG"),
    ],
    "deleted while connected": [
        (0, "ACL SETUSER u on nopass +@all ~*"), (1, "AUTH u x"), (2, "AUTH u x"), (1, "SET a 1"),
        (0, "ACL DELUSER u"), (1, "GET a"), (2, "GET a"), (0, "GET a"),
        (0, "ACL SETUSER u on nopass +@all"), (3, "AUTH u x"), (3, "ACL DELUSER u"), (3, "PING"),
    ],
    "a password for the default user": [
        (0, "CONFIG SET requirepass secret"), (0, "GET a"), (1, "AUTH nobody x"), (1, "AUTH secre"),
        (3, "HELLO 3"), (3, "HELLO 3 AUTH default secre"), (3, "HELLO 3 AUTH default secret"),
        (3, "GET a"), (0, "ACL SETUSER default >more"), (4, "AUTH more"),
        (0, "CONFIG GET requirepass"),
        (0, "CONFIG SET requirepass"), (0, ("CONFIG", "SET", "requirepass", "")), (1, "AUTH x"),
        (5, "GET a"), (0, "ACL SETUSER default resetpass"), (6, "GET a"), (6, "AUTH x"),
        (0, "ACL SETUSER default nopass"), (6, "GET a"), (0, "ACL SETUSER default off"),
        (7, "GET a"), (7, "AUTH default x"), (0, "ACL SETUSER default on"), (7, "GET a"),
    ],
    "the log": [
        (0, "ACL LOG RESET"), (0, "ACL SETUSER u on >x +get +multi +exec +auth ~a"),
        (1, "AUTH u y"),
        (1, "AUTH u x"), (1, "GET b"), (1, "GET b"), (1, "GET c"), (1, "SET a 1"), (1, "GET b"),
        (1, "MULTI"), (1, "GET b"), (1, "EXEC"), (1, "hello 3 auth u z"), (0, "ACL LOG"),
        (0, "ACL LOG 2"), (0, "ACL LOG 0"), (0, "ACL LOG -1"), (1, "GET c"), (0, "ACL LOG"),
        (0, "CONFIG SET acllog-max-len 2"), (1, "GET d"), (0, "ACL LOG"), (0, "ACL LOG RESET"),
        (0, "ACL LOG"), (0, "CONFIG SET acllog-max-len 128"),
    ],
    "sort": alone(
        "ACL SETUSER u on nopass +@all ~list", "ACL SETUSER v on nopass +@all ~list %R~*",
        "DEL list", "RPUSH list 2 1", "AUTH u x", "SORT list", "SORT list BY w_*",
        "SORT list BY nosort",
        "SORT list GET #", "SORT list LIMIT x y BY w_*", "SORT list nonsense BY w_*",
        "SORT_RO list BY w_*", "MULTI", "SORT list BY w_*", "SORT list", "EXEC", "AUTH v x",
        "SORT list BY w_*", "SORT list GET #", "AUTH default x",
    ),
    "sort in scripts": alone(
        "ACL SETUSER u on nopass ~a* +@all", "SET secret x", "RPUSH alist secret", "AUTH u u",
        ("EVAL", "return redis.call('sort',KEYS[1],'by','nosort','get','*')", "1", "alist"),
        ("EVAL", "return redis.pcall('sort',KEYS[1],'by','*','alpha')", "1", "alist"),
        ("EVAL", "return redis.call('sort',KEYS[1],'by','nosort')", "1", "alist"),
        ("EVAL_RO", "return redis.call('sort_ro',KEYS[1],'get','*','alpha')", "1", "alist"),
        ("EVAL", "return redis.call('sort','alist','by','nosort','get','*')", "0"),
        "MULTI", ("EVAL", "return redis.call('sort',KEYS[1],'get','*','alpha')", "1", "alist"),
        "EXEC",
    ),
    "killing a user's clients": [
        (0, "ACL SETUSER u on nopass +@all"), (1, "AUTH u u"), (0, "CLIENT KILL USER nobody"),
        (0, "CLIENT KILL USER u"), (1, "PING"), (0, "CLIENT KILL USER nobody TYPE x"),
    ],
    "scripts": alone(
        "ACL SETUSER u on nopass +eval +get +auth +acl|whoami ~a", "AUTH u x",
        ("EVAL", "return redis.call('GET', KEYS[1])", 1, "a"),
        ("EVAL", "return redis.call('GET', KEYS[1])", 1, "b"),
        ("EVAL", "return redis.call('GET', ARGV[1])", 0, "b"),
        ("EVAL", "return redis.pcall('SET', 'a', '1')", 0),
        ("EVAL", "return redis.call('PING')", 0),
        ("EVAL", "return {redis.acl_check_cmd('GET', 'a'), redis.acl_check_cmd('GET', 'b')}", 0),
        ("EVAL", "return redis.acl_check_cmd('SET', 'a', '1')", 0),
        ("EVAL", "return redis.acl_check_cmd('nosuch')", 0), "EVAL_RO x 0", "AUTH default x",
        ("EVAL", "return redis.acl_check_cmd('SET', 'b', '1')", 0),
        ("EVAL", "return redis.call('SET', KEYS[1], 1)", 1, "b"), "ACL LOG",
    ),
    # With several shards, a script is retried until all of its keys are known.
    "scripts with several keys": alone(
        "ACL SETUSER u on nopass ~a* +@all -incrby", "AUTH u x",
        ("EVAL", "redis.call('INCR', KEYS[1]) redis.pcall('GET', 'b') redis.call('SET', 'a3', 1) "
                 "redis.call('SET', 'a4', 1) return redis.call('GET', 'a3')", 2, "a1", "a2"),
        ("EVAL", "redis.call('INCR', KEYS[1]) return redis.call('INCRBY', KEYS[2], 2)", 2,
         "a1", "a2"),
        "MGET a1 a2 a3 a4", "AUTH default x", "ACL LOG",
    ),
    "subscribers": [
        (0, "ACL SETUSER u on nopass +@all ~* &a &b* &c"), (1, "AUTH u x"), (2, "AUTH u x"),
        (1, "SUBSCRIBE a"), (1, "SUBSCRIBE x"), (1, "SUBSCRIBE a x"), (1, "PSUBSCRIBE b"),
        (1, "PSUBSCRIBE b*"), (2, "SUBSCRIBE c"), (0, "PUBLISH c 1"), (2, "READ"),
        (0, "ACL DRYRUN u publish a x"), (0, "ACL DRYRUN u publish x a"),
        (0, "ACL DRYRUN u spublish a x"),
        (0, "ACL DRYRUN u psubscribe bb"), (0, "ACL DRYRUN u ssubscribe bb"),
        (0, "ACL DRYRUN u unsubscribe x"), (0, "ACL SETUSER u resetchannels &a &c"),
        (0, "PUBLISH a 1"), (0, "PUBLISH c 1"), (2, "READ"), (1, "PING"), (2, "PING"),
        (0, "ACL SETUSER u resetchannels &a"), (0, "PUBLISH c 1"),
        (0, "ACL DRYRUN u eval x 1 r"), (0, "ACL SETUSER u resetkeys ~a"),
        (0, "ACL DRYRUN u eval x 1 r"), (0, "ACL DRYRUN u eval x 0"),
        (0, "ACL DRYRUN u eval x 2 a r"),
    ],
    "new users": alone(
        "CONFIG SET acl-pubsub-default allchannels", "ACL SETUSER u", "ACL GETUSER u",
        "CONFIG SET acl-pubsub-default resetchannels", "ACL SETUSER v", "ACL GETUSER v",
        "ACL SETUSER u reset", "ACL GETUSER u",
    ),
}  # fmt: skip


class Stage:
    """One of the compared servers, with numbered connections that are opened on first use."""

    def __init__(self, server: Server, resp: int) -> None:
        self.server = server
        self.resp = resp
        self.clients: dict[int, RespClient] = {}

    def client(self, number: int) -> RespClient:
        if number not in self.clients:
            resp = self.resp if number == 0 else 2  # HELLO might need a password by now
            self.clients[number] = self.server.client(resp=resp)
        return self.clients[number]

    def call(self, number: int, call: Call) -> bytes:
        words = call.split() if isinstance(call, str) else call
        client = self.client(number)
        try:
            match words[0]:
                case "SEND":
                    client.send(b" ".join(str(word).encode() for word in words[1:]) + b"\r\n")
                    return b""
                case "READ":
                    return client.read_reply(10.0)
                case "WAIT-BLOCKED":
                    while b"blocked_clients:1\r\n" not in client.call("INFO", "clients"):
                        pass
                    return b""
            return comparable(client.call(*words))
        except OSError:
            return GONE

    def close(self) -> None:
        upkeep = self.client(0)
        upkeep.call("AUTH", "default", "")
        upkeep.call("HELLO", 2)
        names = upkeep.call("ACL", "USERS").split(b"\r\n")[2::2]
        upkeep.call("ACL", "DELUSER", "nobody", *(name for name in names if name != b"default"))
        upkeep.call("ACL", "LOG", "RESET")
        for client in self.clients.values():
            client.close()


def comparable(reply: bytes) -> bytes:
    """Remove times, IDs, versions and modules from a reply, since they vary between servers."""
    reply = re.sub(rb"(?<=\r\nid\r\n):\d+", b":n", without_modules(reply))  # in HELLO's reply
    reply = re.sub(rb"(?<=\r\nversion\r\n)\$\d+\r\n7\.[24]\.\d+", b"7.2.n", reply)
    return CLIENT_LINE.sub(rb"(\2's client, which ran \1)", LOG_VALUES.sub(rb"\1", reply))


def play(server: Server, script: Script, resp: int) -> list[bytes]:
    stage = Stage(server, resp)
    stage.call(0, "FLUSHALL")
    try:
        return [stage.call(number, call) for number, call in script]
    finally:
        stage.close()


@pytest.fixture(scope="module", params=[(1, 1), (3, 2)], ids=["1-shard", "3-shards"])
def ours(request: pytest.FixtureRequest) -> Iterator[Shardis]:
    """A dedicated server, because a failing test may leave a password set."""
    shards, workers = request.param
    server = Shardis(Configuration(shards=shards, workers=workers))
    server.start()
    yield server
    server.stop()


@pytest.fixture(scope="module")
def theirs() -> Iterator[Oracle]:
    server = Oracle()
    server.start()
    yield server
    server.stop()


def show(script: Script, expected: list[bytes], found: list[bytes]) -> str:
    return "\n".join(
        f"{number}: {call}\n   theirs {wanted!r}\n   ours   {got!r}"
        for (number, call), wanted, got in zip(script, expected, found, strict=True)
        if wanted != got
    )


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_is_answered_as_redis_does(ours: Shardis, theirs: Oracle, name: str) -> None:
    resp, script = 2 + len(name) % 2, SCRIPTS[name]
    expected = recorded()[name]
    if is_72(theirs):
        assert play(theirs, script, resp) == expected, "the record is not what Redis 7.2 answers"
    found = play(ours, script, resp)
    assert found == expected, show(script, expected, found)


def recorded() -> dict[str, list[bytes]]:
    answers: dict[str, list[str]] = json.loads(RECORD.read_text())
    return {name: [one.encode("latin-1") for one in found] for name, found in answers.items()}


def record() -> None:
    """Run SCRIPTS on the reference server, and save its replies to tests/data/acl-7.2.json.

    SHARDIS_ORACLE must point to Redis 7.2.
    """
    server = Oracle()
    server.start()
    assert is_72(server)
    answers = {name: play(server, SCRIPTS[name], 2 + len(name) % 2) for name in SCRIPTS}
    texts = {name: [one.decode("latin-1") for one in found] for name, found in answers.items()}
    RECORD.write_text(json.dumps(texts, indent=0) + "\n")
    server.stop()


if __name__ == "__main__":
    record()
