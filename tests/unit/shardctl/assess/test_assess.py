"""Tests `shardctl assess` with files of recorded MONITOR output as its input."""

from __future__ import annotations

import gzip
import io
import json
import tracemalloc

import pytest
from click.testing import CliRunner

from router.table import full_table
from shardctl.assess import live, monitor, profile
from shardctl.assess.monitor import Capture
from shardctl.main import main

CACHE = ["SET k:@ secret", "GET k:@"]
QUEUE = ["EVALSHA abc 1 q:id secret", "lua INCR q:id", "lua HSET q:job:@ data secret"]


def capture(commands, rounds=600, clients=50, gap=20e-6):
    """Return fake MONITOR output in which `commands` are repeated `rounds` times.

    "@" in a command becomes the round's number. The `clients` take turns, one round each, unless a
    command names its sender: "lua GET k" or "bob> GET k". Lines are `gap` seconds apart.
    """
    lines = []
    for number in range(rounds):
        for command in commands:
            words = command.replace("@", str(number)).split()
            client = f"10.0.0.1:{number % clients}"
            if words[0] == "lua" or words[0].endswith(">"):
                client = words.pop(0).removesuffix(">")
            quoted = " ".join(f'"{word}"' for word in words)
            lines.append(f"{1.7e9 + len(lines) * gap:.6f} [0 {client}] {quoted}\n")
    return "OK\n" + "".join(lines)


def run(text, *options):
    return CliRunner().invoke(main, ["assess", "-", *options], input=text)


def assess(text, *options):
    result = run(text, "--json", *options)
    assert "secret" not in result.output
    return json.loads(result.stdout)


@pytest.mark.parametrize(
    ("line", "client", "arguments"),
    [
        (r'1.5 [0 [::ffff:172.17.0.1]:43346] "get" "a"', "[::ffff:172.17.0.1]:43346", [b"a"]),
        (r'+1.5 [15 unix:/run/my redis.sock]  "get" "] "', "unix:/run/my redis.sock", [b"] "]),
        (r'1.5 [0 lua] "get" "\"a\" \\" "" "\xff\r\n\a"', "lua", [b'"a" \\', b"", b"\xff\r\n\a"]),
    ],
)
def test_clients_and_escapes_are_parsed(line, client, arguments):
    (found,) = Capture(io.BytesIO(line.encode()))
    assert (found.client, found.name, found.arguments()[1:]) == (client, "GET", arguments)


@pytest.mark.parametrize(
    "encode",
    [
        lambda text: text.replace("\n", "\r\n").encode("utf-16"),
        lambda text: text.removeprefix("OK\n").encode("utf-8-sig"),
        lambda text: gzip.compress(text.encode()),
    ],
)
def test_other_encodings_give_the_same_report(encode):
    text = capture(CACHE, 20)
    assert assess(encode(text)) == assess(text)


def test_an_unfinished_argument_is_malformed():
    assert monitor.LINE.fullmatch('1.5 [0 a:1] "SET" "k" "secret"')
    assert not monitor.LINE.fullmatch('1.5 [0 a:1] "SET" "k" "secret')


def test_malformed_lines_are_counted():
    bad = b'junk\n\xff\x00\n\n1.5 [0 a:1] "SET" "k" "\\q"\n1.5 [0 a:1] "SET" "k" "secret'
    found = assess(capture(CACHE, 5).encode() + bad)
    assert (found["commands"], found["malformed_lines"]) == (10, 4)
    found = assess(gzip.compress(capture(CACHE).encode())[:-20])
    assert found["malformed_lines"] == 1
    found = assess(gzip.compress(capture(CACHE).encode()) + b"junk")
    assert found["malformed_lines"] == 1
    for result in run("junk\n"), run(gzip.compress(capture(CACHE).encode())[:12]):
        assert result.exit_code == 1
        assert "no commands (malformed lines: 1)" in result.stderr


def test_unsupported_commands_are_named_even_inside_scripts():
    text = capture([*QUEUE, "lua nosuch.add k secret", "CLIENT IMPORT-SOURCE on", "CLIENT ID"], 3)
    assert assess(text)["unsupported_commands"] == {"NOSUCH.ADD": 3, "CLIENT IMPORT-SOURCE": 3}
    assert run(text).exit_code == 1


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("FT.CREATE i SCHEMA t TEXT PHONETIC dm:en", "Field option PHONETIC is not supported"),
        ("FT.ALTER i SCHEMA ADD g GEOSHAPE", "Field type GEOSHAPE is not supported"),
        ("FT.SEARCH i secret EXPLAINSCORE", "the FT.SEARCH option EXPLAINSCORE is not supported"),
        ("FT.AGGREGATE i * GROUPBY 0 REDUCE COLLECT 0", "the reducer 'COLLECT' is not supported"),
        ("JSON.GET secret FORMAT EXPAND", "the FORMAT option of JSON.GET is not supported"),
        ("TS.RANGE secret - + AGGREGATION secret 1", "unknown options"),
        ("CMS.INITBYDIM secret 9 9 CELL_SIZE 1", "unknown options"),
        ("BF.INSERT secret TIGHTENING 0.5 ITEMS secret", "unknown options"),
        ("BF.RESERVE secret 0.1 2000000000", "capacity must be in the range [1, 1073741824]"),
        (
            "TDIGEST.CREATE secret COMPRESSION 2000000",
            "T-Digest: compression parameter must not exceed 1000000",
        ),
        ("BGSAVE CANCEL", "unknown options"),
        ("EXEC NX secret", "unknown options"),
        ("SISMEMBER secret secret XX", "unknown options"),
        ("SET secret@ secret NEWOPTION", "unknown options"),
        ("lua ZRANGE secret 0 1 NEWOPTION", "unknown options"),
    ],
)
def test_options_that_the_server_refuses_are_named(command, reason):
    text, name = capture([*CACHE, command], 3), command.removeprefix("lua ").split()[0]
    assert assess(text)["unsupported_commands"] == {f"{name}: {reason}": 3}
    assert run(text).exit_code == 1


def test_client_filters_are_checked_and_the_report_says_what_is_not():
    text = capture([*CACHE, "CLIENT LIST NOT-TYPE normal", "CLIENT KILL ID 1 IDLE 5"], 3)
    names = [f"CLIENT {name}: unknown options" for name in ("LIST", "KILL")]
    assert list(assess(text)["unsupported_commands"]) == names
    assert "Options were checked only for data commands" in run(capture(CACHE, 3)).stdout


def test_errors_that_depend_on_the_data_are_not_refusals():
    commands = [
        *("FT.CREATE i SCHEMA t TEXT", "FT.SEARCH unseen @f:{secret}", "FT.SEARCH i (secret"),
        *("TS.ADD k 1 1", "JSON.ARRAPPEND k $.a 1", "XREADGROUP GROUP g c BLOCK 0 STREAMS k >"),
        *("BLPOP list 0", "SET k v NX EX 5", "MIGRATE localhost 1 k 0 1 COPY", "FLUSHALL ASYNC"),
        *("BF.RESERVE k 0.001 1000000000", "VSIM k ELE a COUNT 3", "OBJECT FREQ key"),
        *("CF.RESERVE k 1000000000", "TOPK.RESERVE k 1 1000000000 9 0.9", "BGSAVE schedule"),
        *("CLIENT LIST", "CLIENT LIST ID 1 2", "CLIENT KILL a:1", "CLIENT KILL USER a MAXAGE 1"),
    ]
    assert assess(capture(commands, 3))["unsupported_commands"] == {}


def test_an_idle_source_has_its_own_exit_code():
    assert run("OK\n").exit_code == 5


def test_a_queue_beside_a_cache_gets_a_rule_and_a_split():
    text = capture([*CACHE * 3, "GET a:@", "GET b:@", "GET c:@", *QUEUE])
    found = assess(text, "--cpus=32", "--redis-cpu=95")
    assert found["requests"] == 6000
    assert found["cross_shard_percent"]["dependent"] == pytest.approx(10 * 10 / 11, abs=0.01)
    assert found["cross_shard_percent_with_groups"]["dependent"] == 0
    assert found["key_groups"] == ["key-group q: 1"]
    assert (found["verdict"]["now"], found["verdict"]["shards"] > 1) == ("faster", True)
    assert "\n  key-group q: 1\n" in run(text).stdout


def test_interleaved_blocks_belong_to_their_clients():
    one, other = ["a> INCR u_@_x", "a> INCR u_@_y", "a> EXEC"], ["b> INCR n:@", "b> EXEC"]
    found = assess(capture(["a> MULTI", "b> MULTI", "c> GET k:@", *one, *other]), "--cpus=2")
    assert found["requests"] == 1800
    assert found["cross_shard_percent"]["transactions"] == pytest.approx(100 / 3 / 2, abs=0.01)
    assert found["key_groups"] == []  # independent commands are cheap across shards
    one[1] = "a> RENAME u_@_x u_@_y"
    found = assess(capture(["a> MULTI", "b> MULTI", "c> GET k:@", *one, *other]), "--cpus=2")
    assert found["key_groups"] == ["key-group u_ 2x_"]


def test_a_missing_exec_does_not_swallow_later_requests():
    later = capture(["a> MULTI", "a> INCR n", "a> EXEC", "a> GET k:@"], 50)
    found = assess(capture(["a> MULTI"], 1) + later)
    assert (found["requests"], found["cross_shard_percent"]["transactions"]) == (101, 0)


def test_the_replication_stream_does_not_count_as_replies(monkeypatch):
    names = "total_commands_processed", "total_net_output_bytes", "total_net_repl_output_bytes"
    totals = ("0", "0", "0"), ("1000", "90010000", "90000000")
    infos = (dict(zip(names, values, strict=True)) for values in totals)
    monkeypatch.setattr(live, "STATISTICS_SECONDS", 0.001)
    monkeypatch.setattr(live.Monitor, "__init__", lambda self: None)
    monkeypatch.setattr(live.Monitor, "_info", lambda self: next(infos))
    assert live.Monitor().statistics().reply_bytes == pytest.approx(10, abs=0.1)


def test_watched_keys_count_for_the_block_and_discarded_ones_do_not():
    watched = assess(capture(["WATCH a:@", "MULTI", "INCR b:@", "EXEC"], 50), "--cpus=2")
    assert watched["cross_shard_percent"]["transactions"] == 25
    discarded = assess(capture(["MULTI", "INCR a:@", "INCR b:@", "DISCARD"], 50))
    assert discarded["cross_shard_percent"]["transactions"] == 0


@pytest.mark.parametrize(
    ("name", "rules"),
    [
        ("user:4711", ["key-group user: 2"]),
        ("user:alice", ["key-group user: 2"]),
        ("s:9f8e7d6c5b4a:v", ["key-group s: 3"]),
        ("4711", []),
    ],
)
def test_rules_contain_no_ids(name, rules):
    text = capture([*CACHE, f"RENAME {name}:a {name}:b"], 100)
    assert assess(text)["key_groups"] == rules
    assert not {"4711", "alice", "9f8e"} & set(run(text).output.replace(":", " ").split())


@pytest.mark.parametrize("declared", ["1 {c@}", "0 @"])
@pytest.mark.parametrize(("other", "splits"), [("{c@}:n", True), ("{d@}:n", False)])
def test_a_script_is_judged_by_the_keys_that_it_uses(declared, other, splits):
    text = capture([f"EVALSHA abc {declared}", "lua INCR {c@}", *[f"lua GET {other}"] * 3])
    assert (assess(text, "--cpus=32")["verdict"]["shards"] > 1) == splits


def test_a_rule_stays_narrow_if_its_family_has_other_keys():
    text = capture(["GET app:cache:@", "RENAME app:mail:a app:mail:b"], 100)
    assert assess(text)["key_groups"] == ["key-group app:mail: 2"]


@pytest.mark.parametrize(
    ("commands", "traffic", "options", "speeds", "reason"),
    [
        (CACHE, {}, [], ["faster", "faster"], "probably the limit"),
        (CACHE, {"gap": 0.01}, [], ["similar", "faster"], "more cores bring little"),
        (CACHE, {}, ["--redis-cpu=20"], ["similar", "faster"], "20% of its one core"),
        (CACHE, {}, ["--cpus=2"], ["similar", "similar"], "fewer than 4 CPUs"),
        (CACHE, {}, ["--cpus=1"], ["slower", "slower"], "pure overhead"),
        (CACHE, {"clients": 2}, [], ["similar", "similar"], "few connections"),
        (["PUBLISH room secret"], {}, [], ["slower", "slower"], "Fan-out"),
        (["SET k:@ " + "x" * 40_000], {"rounds": 20}, [], ["slower", "slower"], "Large values"),
        (QUEUE + ["lua INCR q:id"] * 50, {"rounds": 50, "gap": 0}, [], ["similar"] * 2, "single"),
    ],
)
def test_the_verdict_admits_losses(commands, traffic, options, speeds, reason):
    verdict = assess(capture(commands, **traffic), *options)["verdict"]
    assert [verdict["now"], verdict["at_saturation"]] == speeds
    assert reason in " ".join(verdict["reasons"])


def test_memory_is_bounded(monkeypatch):
    monkeypatch.setattr(profile, "SAMPLED_MAX", 50)
    monkeypatch.setattr(profile, "CLIENTS_MAX", 50)
    huge = '1.7 [0 a:1] "SET" "big" "' + "x" * 40 * monitor.LINE_CHARACTERS_MAX + '"\n'
    text = huge + capture(["SET k:@ v", "cmd@ k", "MULTI"], 4000, clients=4000)
    lines, found = Capture(io.BytesIO(text.encode())), profile.Profile(full_table())
    tracemalloc.start()
    for line in lines:
        found.add(line)
    kept, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert kept < 300_000
    assert peak < 8 * monitor.LINE_CHARACTERS_MAX
    assert (found.large, lines.malformed) == (1, 0)
    assert sum(request.weight for request in found.sample().requests) == found.requests == 12_001


@pytest.mark.parametrize("words", [[], ["-", "--from", "127.0.0.1:1"]])
def test_exactly_one_source_is_needed(words):
    result = CliRunner().invoke(main, ["assess", *words])
    assert result.exit_code == 2
    assert "either a MONITOR file" in result.stderr
