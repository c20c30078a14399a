"""The lifecycle of search indexes in a running server: commands, ACLs, restarts, replication."""

import json
import threading
from collections.abc import Iterator
from contextlib import closing
from random import Random

import pytest

from tests.integration.test_replica import ScriptedPrimary, rdb_with
from tests.support.datasets import ask
from tests.support.migrations import PATIENCE_SECONDS, migrate, run
from tests.support.moving import move
from tests.support.patience import until
from tests.support.processes import loaded_code
from tests.support.replicas import await_sync, call, crash, follow, info, restart, running
from tests.support.resp_client import RespClient, encode, parse
from tests.support.search import CREATE, add_documents, found, index_info, search, serialized_index
from tests.support.servers import Oracle, Shardis

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]
OK = b"+OK\r\n"
MEMORY = ("used_memory", "search_used_memory_indexes")
EVERYTHING = (
    "FT.CREATE all ON JSON PREFIX 2 a: b: LANGUAGE german SCORE 0.5 STOPWORDS 1 und NOFREQS "
    "FILTER @n>1 LANGUAGE_FIELD $.l SCHEMA "
    "$.t AS t TEXT WEIGHT 2 NOSTEM SORTABLE $.g AS g TAG CASESENSITIVE INDEXEMPTY "
    "$.n AS n NUMERIC SORTABLE $.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 "
    "INDEXMISSING"
)


@pytest.fixture(scope="module")
def shared() -> Iterator[Shardis]:
    with running(shards=3) as server:
        yield server


@pytest.fixture
def server(shared: Shardis) -> Shardis:
    shared.flush()
    run(shared, CREATE)
    return shared


@pytest.fixture
def client(server: Shardis) -> Iterator[RespClient]:
    with server.client(PATIENCE_SECONDS) as client:
        yield client


def test_info_has_the_layout_that_clients_read(server, client):
    add_documents(server, range(30))
    run(server, "HSET doc:bad n seven")
    described = index_info(server)
    assert [*described][:5] == [
        *("index_name", "index_options", "index_definition", "attributes", "num_docs")
    ]
    assert described["index_definition"][:4] == [b"key_type", b"HASH", b"prefixes", [b"doc:"]]
    assert described["attributes"] == [
        b"identifier n attribute n type NUMERIC SORTABLE UNF".split(),
        b"identifier color attribute color type TAG SEPARATOR ,".split(),
    ]
    assert (described["num_docs"], described["hash_indexing_failures"]) == (b"30", b"1")
    assert (described["indexing"], described["percent_indexed"]) == (b"0", b"1")
    assert b"doc:bad" in described["Index Errors"]
    assert [*described][-5:] == [
        *("gc_stats", "cursor_stats", "dialect_stats", "Index Errors", "field statistics")
    ]
    assert (len(described["gc_stats"]), len(described["dialect_stats"])) == (14, 8)
    assert [(field[3], *field[5][1::4]) for field in described["field statistics"]] == [
        (b"n", b"1", b"doc:bad"),
        (b"color", b"0", b"N/A"),
    ]
    client.call("HELLO", 3)
    reply = parse(client.call("FT.INFO", "docs"))
    attribute = reply.value[7].value[0]
    assert (reply.kind, attribute.kind) == ("%", "%")
    assert attribute.dump().endswith(b"+flags\r\n*2\r\n$8\r\nSORTABLE\r\n$3\r\nUNF\r\n")


@pytest.mark.parametrize(
    ("command", "error"),
    [
        (CREATE, "Index already exists"),
        ("FT.CREATE x FILTER @n> SCHEMA n NUMERIC", "Syntax error"),
        ("FT.CREATE x TEMPORARY x SCHEMA n NUMERIC", "Bad arguments for TEMPORARY"),
        ("FT.CREATE x SCHEMA t TEXT PHONETIC dm:en", "PHONETIC is not supported"),
        ("FT.CREATE x SCHEMA t GEOSHAPE", "GEOSHAPE is not supported"),
        ("FT.CREATE x SCHEMA t TEXT t TAG", "Duplicate field in schema - t"),
        ("FT.CREATE x ON JSON SCHEMA $[ TAG", "Invalid JSONPath"),
        ("FT.CREATE x PREFIX 2000 a SCHEMA t TAG", "from 0 to 1024"),
        ("FT.ALTER docs SCHEMA ADD m NUMERIC n TAG", "Duplicate field in schema - n"),
        ("FT.DROPINDEX docs NOW", "Unknown argument `NOW`"),
        ("FT.DROPINDEX x", "Unknown Index name"),
        ("FT.INFO x", "Unknown index name"),
        ("FT.ALIASADD docs docs", "conflicts"),
        ("FT.ALIASDEL x", "Alias does not exist"),
        ("FT.SPELLCHECK docs word", "FT.SPELLCHECK"),
    ],
)
def test_bad_commands_are_refused_and_change_nothing(server, client, command, error):
    reply = client.call(*command.split())
    assert reply.startswith(b"-")
    assert error in reply.decode()
    assert ask(client, "FT._LIST") == [b"docs"]
    assert len(index_info(server)["attributes"]) == 2


@pytest.mark.parametrize(
    ("option", "queries"),
    [
        ("NOFIELDS", [["@t:red"], ["red", "INFIELDS", 1, "t"]]),
        ("NOOFFSETS", [['"red hat"'], ["red hat", "SLOP", 0], ["red hat", "INORDER"]]),
    ],
)
def test_storage_options_disable_the_queries_that_need_the_data(server, client, option, queries):
    run(server, f"FT.CREATE lean {option} SCHEMA t TEXT n NUMERIC")
    client.call("HSET", "a", "t", "red hat", "n", 1)
    assert found(client, '"red" hat @n:[1 1]', "lean") == {b"a"}
    for query in queries:
        assert option.encode() in client.call("FT.SEARCH", "lean", *query)


def test_alter_aliases_and_drops(server, client):
    keys = add_documents(server, range(20))
    run(server, "HSET doc:3 size 7")
    run(server, "FT.ALIASADD current docs")
    run(server, "FT.ALTER current SCHEMA ADD size NUMERIC")
    assert found(client, "@size:[7 7]", "current") == {b"doc:3"}
    run(server, "FT.CREATE teens PREFIX 1 doc:1 SCHEMA n NUMERIC")
    run(server, "FT.ALIASUPDATE current teens")
    teens = found(client, "*", "current")
    assert teens == {key for key in keys if key.startswith(b"doc:1")}
    run(server, "HSET doc:100 n rejected")
    run(server, "FT.DROPINDEX teens DD")
    assert found(client) == keys - teens
    assert set(ask(client, "KEYS", "*")) == keys - teens | {b"doc:100"}
    assert client.call("FT.INFO", "current").startswith(b"-")
    client.pipeline([("SELECT", 1), ("FLUSHDB",)])
    assert b"db != 0" in client.call(*EVERYTHING.split())
    assert ask(client, "FT._LIST") == [b"docs"]
    run(server, "FLUSHDB")
    assert ask(client, "FT._LIST") == []
    assert info(server, "search")["search_used_memory_indexes"] == "0"


def test_a_script_searches_its_own_writes(server, client):
    keys = add_documents(server, range(20))
    script = """
        redis.call('FT.ALIASADD', 'new', 'docs')
        redis.call('FT.CREATE', 'other', 'SCHEMA', 'n', 'NUMERIC')
        for n = 0, 19 do redis.call('HINCRBY', 'doc:' .. n, 'n', 100) end
        return redis.call('FT.SEARCH', 'other', '@n:[100 119]', 'LIMIT', 0, 0)"""
    assert ask(client, "EVAL", script, 0) == [b"20"]
    assert found(client, "@n:[100 119]", "new") == keys


def test_a_query_waits_for_a_build_and_other_clients_do_not(server, client):
    add_documents(server, range(3000))
    fields = [word for number in range(30) for word in ("color", "AS", f"c{number}", "TEXT")]
    assert client.call("FT.CREATE", "slow", "SCHEMA", *fields) == OK
    query = ("FT.SEARCH", "slow", "*", "LIMIT", 0, 0, "TIMEOUT", 0)
    client.send(encode(*query) + encode("DEL", "doc:1"))
    assert search(server, "@n:[1 1]") == {b"doc:1"}
    assert index_info(server, "slow")["indexing"] == b"1"
    assert client.read_replies(2) == [b"*1\r\n:3000\r\n", b":1\r\n"]


def test_queries_see_whole_transactions_while_slots_move(server, client):
    """Queries see each transaction completely or not at all, even while slots migrate.

    A writer keeps moving the tag "blue" between documents in a MULTI block, so a query must always
    find exactly one blue document. It also renames documents, which must not change their number.
    """
    keys = sorted(add_documents(server, range(200)))
    run(server, "HSET doc:0 color blue")
    stop = threading.Event()

    def write():
        rng, blue = Random(1), 0
        with server.client(PATIENCE_SECONDS) as writer:
            while not stop.is_set():
                before, blue = keys[blue], rng.randrange(len(keys))
                block = [("HSET", before, "color", "red"), ("HSET", keys[blue], "color", "blue")]
                writer.pipeline([("MULTI",), *block, ("EXEC",)])
                at = rng.randrange(len(keys))
                writer.call("RENAME", keys[at], renamed := b"doc:r%d" % rng.getrandbits(40))
                keys[at] = renamed

    def move_slots():
        for slots, shard in (("0-3000", 1), ("2000-9000", 2), ("0-5460", 0), ("5461-9000", 1)):
            move(server, slots, shard)

    threads = [threading.Thread(target=job) for job in (write, move_slots)]
    for thread in threads:
        thread.start()
    try:
        while threads[1].is_alive():
            assert len(found(client, "@color:{blue}")) == 1
            assert len(found(client)) == len(keys)
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    assert found(client) == set(keys)


def test_expired_keys_and_fields_vanish_before_they_are_removed(server, client):
    keys = add_documents(server, range(4))
    run(server, "DEBUG SET-ACTIVE-EXPIRE 0")
    block = ["PEXPIRE doc:0 30", "HPEXPIRE doc:1 30 FIELDS 1 color", "FT.SEARCH docs * LIMIT 0 0"]
    assert client.pipeline([["MULTI"], *map(str.split, block), ["EXEC"]])[-1].endswith(b":4\r\n")
    until(lambda: found(client, "@color:{red}") == {b"doc:2", b"doc:3"})
    assert found(client) == keys - {b"doc:0"}
    assert ask(client, "DBSIZE") == b"4"


def test_indexes_count_as_memory_and_follow_eviction(server, client):
    uncounted = int(info(server, "memory")["used_memory"]) * 2 // 3  # two empty shards
    add_documents(server, range(3000))
    until(lambda: ",docs=3000," in info(server, "search")["search_index_0"])
    size = int(info(server, "search")["search_used_memory_indexes"])
    used = int(info(server, "memory")["used_memory"])
    assert size > 3000 * 100
    limit = used - uncounted - size // 2  # the keys alone would fit
    try:
        run(server, f"CONFIG SET maxmemory-policy allkeys-random maxmemory {limit}")
        until(lambda: int(ask(client, "DBSIZE")) < 3000)
    finally:
        run(server, "CONFIG SET maxmemory 0 maxmemory-policy noeviction")
    assert found(client) == set(ask(client, "KEYS", "*")) != set()
    everything = info(server, "everything")  # read once: evicted documents are still being removed
    used, size = (int(everything[name]) for name in MEMORY)
    run(server, "FT.DROPINDEX docs")
    assert int(info(server, "memory")["used_memory"]) < used - size // 2


def test_users_see_only_the_keys_that_they_may_read(server, client):
    keys = add_documents(server, range(30))
    run(server, "HSET doc:secret n bad")
    rules = ["on", "nopass", "+@all", "~doc:1*", "%W~doc:2*", "(+hget ~*)"]
    assert client.call("ACL", "SETUSER", "teens", *rules) == client.call("AUTH", "teens", "x") == OK
    try:
        teens = {key for key in keys if key.startswith(b"doc:1")}
        assert found(client) == teens
        teens |= add_documents(server, range(100, 101))
        add_documents(server, range(200, 201))
        query = ("FT.SEARCH", "docs", "*", "LIMIT", 0, 0)
        count = b"*1\r\n:%d\r\n" % len(teens)
        for other in (("PING",), ("HSET", "doc:1", "x", 1), ("RENAME", "doc:1", "doc:1000")):
            assert client.pipeline([("MULTI",), other, query, ("EXEC",)])[-1].endswith(count)
        assert client.call("EVAL", "return redis.call(unpack(ARGV))", 0, *query) == count
        assert b"secret" not in client.call("FT.INFO", "docs")
        assert b"+num_docs\r\n:%d\r\n" % len(teens) in client.call("FT.INFO", "docs")
        assert client.call("FT.DROPINDEX", "docs", "DD").startswith(b"-NOPERM")
        run(server, "ACL SETUSER teens %R~doc:?9")
        assert b"doc:29" in found(client)
    finally:
        run(server, "ACL DELUSER teens")


@pytest.mark.parametrize(
    ("rules", "is_allowed"),
    [("~a*", False), ("%R~*", False), ("%R~* (+hset ~*)", False), ("~a* ~b* -@dangerous", True)],
)
def test_a_temporary_index_needs_write_access_to_its_keys(server, client, rules, is_allowed):
    user = f"ACL SETUSER tenant on nopass +@all {rules}".split()
    assert client.call(*user) == client.call("AUTH", "tenant", "x") == OK
    definition = ("i", "PREFIX", 2, "a", "b", "TEMPORARY", 500, "SCHEMA", "n", "TAG")
    try:
        for command in (
            ("FT.CREATE", *definition),
            ("FT._CREATEIFNX", *definition),
            ("FT._RESTOREIFNX", "SCHEMA", 27, serialized_index(27)),
        ):
            assert client.call(*command).startswith(OK if is_allowed else b"-NOPERM")
            assert (call(server, "FT.DROPINDEX", "i") == OK) == is_allowed
    finally:
        run(server, "ACL DELUSER tenant")


def test_definitions_survive_restarts_and_reach_new_shards():
    with running("--appendonly", "yes", shards=1) as server:
        keys = add_documents(server, range(50))
        assert run(server, "FT._LIST") == []
        loaded = loaded_code(server.pids())
        assert "numpy" not in loaded
        assert "pyroaring" not in loaded
        for line in (CREATE, EVERYTHING, "FT.ALIASADD current docs", "BGREWRITEAOF"):
            run(server, line)
        until(lambda: info(server, "persistence")["aof_rewrite_in_progress"] == "0")
        run(server, "FT.ALTER docs SCHEMA ADD size NUMERIC")
        run(server, 'JSON.SET a:1 $ {"n":5}')
        before = [index_info(server, name)["attributes"] for name in ("docs", "all")]

        def check():
            assert until(lambda: call(server, "FT.INFO", "docs").startswith(b"*"))
            assert search(server, index="current") == keys
            assert search(server, "@n:[5 5]", "all") == {b"a:1"}
            assert [index_info(server, name)["attributes"] for name in ("docs", "all")] == before

        run(server, "CONFIG SET shards 2")
        until(lambda: call(server, "SHARDIS", "MOVE", 1, "0-8000").startswith(b":"))
        check()
        crash(server, "shard1")
        check()
        run(server, "DEBUG RELOAD")
        check()
        restart(server)
        check()


def test_a_replica_follows_and_redis_skips_the_definitions(server):
    keys = add_documents(server, range(30))
    with running() as replica:
        run(replica, "FT.CREATE stale SCHEMA n NUMERIC")
        follow(replica, server)
        until(lambda: info(replica, "persistence")["loading"] == "0")
        assert run(replica, "FT._LIST") == [b"docs"]
        assert search(replica) == keys
        assert call(replica, "FT.DROPINDEX", "docs").startswith(b"-READONLY")
        run(server, "FT.CREATE ones PREFIX 1 doc:1 SCHEMA n NUMERIC")
        run(server, "FT.ALIASADD current docs")
        run(server, "FT.DROPINDEX ones DD")
        await_sync(server, replica)
        assert search(replica, index="current") == search(server) < keys
        assert run(replica, "FT._LIST") == [b"docs"]
        with server.client(PATIENCE_SECONDS) as client:
            creations = [f"FT.CREATE t{n} PREFIX 1 doc:2 TEMPORARY 0 SCHEMA n TAG" for n in (1, 2)]
            client.pipeline([line.split() for line in ("MULTI", *creations, "EXEC")])
            assert client.call("FT._RESTOREIFNX", "SCHEMA", 27, serialized_index(27)) == OK
        until(lambda: run(server, "FT._LIST") == [b"docs", b"i"])
        await_sync(server, replica)
        assert (run(replica, "FT._LIST"), run(replica, "KEYS doc:2*")) == ([b"docs", b"i"], [])
        assert run(replica, "FT.SYNDUMP al")[:2] == [b"boy", [b"1"]]
        assert "Skipped" not in replica.log(200)

        # Simulate a primary that is a Redis with the search module.
        with closing(ScriptedPrimary(replica)) as primary:
            primary.full_sync(rdb_with())
            stream = [
                "FT._CREATEIFNX odd PAYLOAD_FIELD p SCHEMA n NUMERIC",
                "FT._ALTERIFNX odd SCHEMA ADD m NUMERIC",
                "_FT._CREATEIFNX docs SCHEMA n NUMERIC",
                "FT._CREATEIFNX docs SCHEMA n NUMERIC",
                "FT.SYNUPDATE docs group a b",
                "_FT._RESTOREIFNX SCHEMA 25 payload",
                "FT._RESTOREIFNX SCHEMA 25 payload",
                "FT._DROPINDEXIFX odd _FORCEKEEPDOCS",
                "FT._ALIASADDIFNX current docs",
                'JSON.SET j $ {"a":[1,2,3,4],"s":"x"} FORMAT JSON',
                "JSON.SET j $.s 0 FORMAT JSON NX",
                "JSON.MERGE j $.n 1 FORMAT STRING",
                "JSON.CLEAR j $.n $.a",
                "JSON.DEL j $[?(@==0)] $.a",
                "JSON.ARRPOP j FORMAT EXPAND $.a 0",
                "JSON.ARRPOP j $.a last surplus",
                'JSON.STRAPPEND j $.s "y" surplus',
                "HSET last n 1",
            ]
            primary.link.sendall(b"".join(encode(*line.split()) for line in stream))
            until(lambda: call(replica, "EXISTS", "last") == b":1\r\n")
            assert search(replica, index="current") == {b"last"}
            assert run(replica, "FT.SYNDUMP docs") == [b"a", [b"group"], b"b", [b"group"]]
            assert run(replica, "JSON.GET j") == b'{"a":[2,3],"s":"xy"}'
            assert "PAYLOAD_FIELD is not supported" in replica.log(200)
    redis = Oracle().start()
    try:
        follow(redis, server)
    finally:
        redis.kill()


@pytest.mark.parametrize("resp", [2, 3])
def test_tag_values_and_profiles_cover_all_shards_but_only_readable_keys(server, client, resp):
    client.pipeline([("HSET", f"doc:{n}", "n", n, "color", f"Red,c{n}") for n in range(12)])
    client.call("HELLO", resp)
    tags = sorted([b"red", *(b"c%d" % n for n in range(12))])
    assert ask(client, "FT.TAGVALS", "docs", "color") == tags
    for kind, *query in ("SEARCH", "@n:[1 5] @color:{red}"), ("AGGREGATE", "*", "LOAD", 1, "n"):
        reply = ask(client, "FT.PROFILE", "docs", kind, "QUERY", *query)
        result, profile = reply if resp == 2 else reply[1::2]
        assert result == ask(client, "FT." + kind, "docs", *query)
        assert (profile[::2], len(profile[1])) == ([b"Shards", b"Coordinator"], 3)
        assert sum(int(shard[7][5]) for shard in profile[1]) == (5 if kind == "SEARCH" else 12)
    run(server, "ACL SETUSER inspector reset on nopass ~doc:3 +ft.tagvals +ft.profile")
    client.call("HELLO", 2, "AUTH", "inspector", "any")
    assert ask(client, "FT.TAGVALS", "docs", "color") == [b"c3", b"red"]
    reply = ask(client, "FT.PROFILE", "docs", "SEARCH", "QUERY", "*", "NOCONTENT")
    assert reply[0] == [b"1", b"doc:3"]


def test_migrate_recreates_indexes(server):
    keys = add_documents(server, range(30))
    run(server, EVERYTHING)
    run(server, "FT.SYNUPDATE all 1 boy kid")
    with running(shards=1) as target:
        report = json.loads(migrate(server, target, "--mode=scan", "--yes", "--json"))
        assert report["created_indexes"] == ["all", "docs"]
        assert search(target) == keys
        for part in ("index_options", "index_definition", "attributes", "stopwords_list"):
            assert index_info(target, "all")[part] == index_info(server, "all")[part]
        # Without an AOF, the definitions are in the snapshot.
        restart(target, "SAVE")
        assert search(target) == keys
        assert run(target, "FT.SYNDUMP all") == [b"boy", [b"1"], b"kid", [b"1"]]


def test_shard_ports_refuse_search_and_keep_indexes_when_flushed():
    with running("--cluster-enabled", "yes", "--appendonly", "yes") as server:
        run(server, CREATE)
        add_documents(server, range(30))
        with RespClient(server.port + 1) as port:
            script = ("EVAL", "return redis.call('FT.SEARCH', 'docs', '*')", 0)
            for command in (("FT.SEARCH", "docs", "*"), EVERYTHING.split(), script):
                assert b"main port" in port.call(*command)
            assert port.call("FLUSHALL") == OK
        run(server, "HSET temp n 1")
        run(server, "FT.CREATE temp PREFIX 1 temp TEMPORARY 0 SCHEMA n TAG")
        until(lambda: call(server, "EXISTS", "temp") == b":0\r\n")
        left = set(run(server, "KEYS *"))
        assert search(server) == left != set()
        run(server, "DEBUG LOADAOF")
        assert search(server) == left


def test_a_shard_without_slots_loads_the_definitions():
    with running(shards=2) as server:
        run(server, CREATE)
        keys = add_documents(server, range(10))
        move(server, "0-16383", 0)
        run(server, "DEBUG RELOAD")
        assert search(server) == keys


@pytest.mark.parametrize("path", ["$city", "$address.city", "$cities[*]"])
def test_a_json_path_needs_no_dot_after_the_root(server: Shardis, path: str) -> None:
    run(server, f"FT.CREATE places ON JSON SCHEMA {path} AS city TAG")
    document = '{"city":"rome","$city":"oslo","address":{"city":"rome"},"cities":["rome"]}'
    run(server, f"JSON.SET place $ {document}")
    expected = [path.encode(), b"rome"]
    assert run(server, f"FT.SEARCH places @city:{{rome}} RETURN 1 {path}")[2] == expected
    assert run(server, f"FT.AGGREGATE places * LOAD 1 {path}")[1] == expected
    assert run(server, "JSON.GET place $city") == b'"oslo"'


def test_tag_values_may_contain_line_breaks(client):
    tags = [b"a", b"a\r\nb", b"b", b"c"]
    client.pipeline([("HSET", f"doc:{n}", "color", tag) for n, tag in enumerate(tags * 2)])
    assert ask(client, "FT.TAGVALS", "docs", "color") == tags
    client.call("HELLO", 3)
    assert client.call("FT.TAGVALS", "docs", "color").startswith(b"~4\r\n")
