"""Import and export of module data: options that a log omits, values beyond limits, indexes."""

from __future__ import annotations

import re
from struct import pack

import pytest
from click.testing import CliRunner

from persistence.rdb.definitions import SEARCH_FIELD, pack_search, search_fields
from persistence.rdb.loader import RdbLoader
from persistence.snapshot.snapshot import Snapshot
from protocol.introspection.unsupported import COMPRESSION_MAX
from shardctl.main import main
from shardctl.storage.validation import load_head
from tests.support.datasets import ask
from tests.support.rdb_writer import sealed
from tests.support.resp_client import encode
from tests.support.shard import Shard

STATED = "RETENTION 0 CHUNK_SIZE 4096 ENCODING COMPRESSED DUPLICATE_POLICY BLOCK IGNORE 0 0"


def shardctl(*words, code=0):
    done = CliRunner().invoke(main, list(map(str, words)), catch_exceptions=False)
    assert done.exit_code == code, done.output
    return done.output


def run_import(root, lines, *options, base=b"", copies=1, code=0):
    commands = b"".join(encode(*line.split()) for line in lines.split("; "))
    (root / "in.aof").write_bytes(base + commands)
    return shardctl("import", *[root / "in.aof"] * copies, root / "out", *options, code=code)


def imported(root):
    shard = Shard()
    assert RdbLoader(shard.keyspace, (root / "out" / "dump.rdb").read_bytes()).step(10**9)
    return shard


def snapshot(shard, **options):
    pieces = []
    Snapshot(shard.keyspace, lambda data: pieces.append(bytes(data)), **options).step(0)
    return b"".join(pieces)


@pytest.mark.parametrize("copies", [1, 2])
def test_an_import_uses_the_given_module_options(tmp_path, copies):
    given = "COMPACTION_POLICY=sum:10m:1d ts-retention-policy=900 ts-duplicate-policy=LAST "
    given += "INITIAL_SIZE=5000 bf-error-rate=0.001"
    lines = "TS.ADD t 1 1; TS.ADD t 1 2; TS.ADD t 11 1; BF.ADD b x"
    options = [f"--setting={one}" for one in given.split()]
    output = run_import(tmp_path, lines, *options, "--duplicates=last", copies=copies)
    shard = imported(tmp_path)
    assert ask(shard, "TS.RANGE", "t_SUM_10", "-", "+") == [[b"0", b"2"]]
    assert ask(shard, "TS.INFO", "t")[9] == b"900"
    assert b"capacity:5000 size:1 ratio:0.0005" in ask(shard, "BF.DEBUG", "b")[1]
    assert output.count("ts-encoding=compressed") == 1
    assert "ts-retention-policy" not in output


@pytest.mark.parametrize(
    ("lines", "assumed"),
    [
        (f"TS.ADD t 1 1 {STATED}", "ts-compaction-policy"),
        (f"TS.CREATE t {STATED.removeprefix('RETENTION 0').lower()}", "ts-retention-policy"),
        ("BF.ADD b x", "bf-error-rate bf-initial-size bf-expansion-factor"),
        ("SET b 1; SELECT 1; BF.INSERT b ERROR 0.1 NONSCALING ITEMS x", "bf-initial-size"),
        ("BF.RESERVE b 0.1 10", "bf-expansion-factor"),
        ("CF.INSERT c CAPACITY 9 ITEMS x", "cf-bucket-size cf-expansion-factor cf-max-iterations"),
        (f"TS.CREATE t {STATED}; TS.ADD t 1 1; TS.ALTER t LABELS a b; SET k v", ""),
        ("SELECT 1; BF.RESERVE b 0.1 10 EXPANSION 2; BF.INSERT b ITEMS x; BF.ADD b y", ""),
    ],
)
def test_an_import_names_exactly_the_options_that_it_assumed(tmp_path, lines, assumed):
    assert re.findall(r"([a-z-]+)=", run_import(tmp_path, lines)) == assumed.split()


def test_a_replay_that_fails_with_the_defaults_points_to_the_option(tmp_path):
    output = run_import(tmp_path, "TS.ADD t 1 1; TS.ADD t 1 2", code=1)
    assert "ts-duplicate-policy=block" in output
    assert "--setting" in output


@pytest.mark.parametrize("command", ["import", "restore", "undo", "backup"])
@pytest.mark.parametrize("text", ["port=1", "ts-encoding", "ts-compaction-policy=x"])
def test_a_bad_setting_is_a_usage_error(command, text):
    assert "Invalid value for '--setting'" in shardctl(command, "--setting", text, code=2)


def with_digest(compression):
    """Return an AOF's base file with the key "k", and the t-digest "latency"."""
    shard = Shard()
    ask(shard, "SET", "k", "v")
    ask(shard, "TDIGEST.CREATE", "latency", "COMPRESSION", COMPRESSION_MAX)
    data = snapshot(shard, aux=[(b"aof-base", b"1")])[:-8]
    return sealed(data.replace(pack("<d", COMPRESSION_MAX), pack("<d", compression)))


def test_a_digest_beyond_the_limit_is_named_and_can_be_left_out(tmp_path):
    lines = f"TDIGEST.ADD latency 1; TDIGEST.CREATE new COMPRESSION {COMPRESSION_MAX + 1}; "
    lines += f"TDIGEST.ADD new 1; TDIGEST.CREATE kept COMPRESSION {COMPRESSION_MAX}"
    base = with_digest(COMPRESSION_MAX + 1)
    output = run_import(tmp_path, lines, base=base, code=1)
    assert "Key 'latency' holds a t-digest with a compression above 1,000,000" in output
    assert "--skip-unsupported" in output
    output = run_import(tmp_path, lines, "--skip-unsupported", base=base)
    assert re.findall(r"Left out: key '(\w+)'", output) == ["latency", "new"]
    assert sorted(imported(tmp_path).keyspace.keys(0)) == [b"k", b"kept"]


def test_a_digest_at_the_limit_is_kept_and_a_corrupt_one_is_named(tmp_path):
    output = run_import(tmp_path, "DEL k", "--skip-unsupported", base=with_digest(0.5), code=1)
    assert "integrity check failed for key 'latency'" in output
    run_import(tmp_path, "DEL k", "--skip-unsupported", base=with_digest(COMPRESSION_MAX))
    assert list(imported(tmp_path).keyspace.keys(0)) == [b"latency"]


@pytest.mark.parametrize(
    "options", ["", "--for=redis-8.8", "--for=valkey-9", "--for=redis-7.2 --drop-field-ttls"]
)
def test_an_export_keeps_the_indexes_and_says_that_redis_ignores_them(tmp_path, options):
    shard = Shard()
    ask(shard, "HSETEX", "h", "EX", 5000, "FIELDS", 1, "a", 1)
    aux = search_fields(pack_search([b"FT.CREATE products SCHEMA a TAG".split()]))
    (tmp_path / "dump.rdb").write_bytes(snapshot(shard, aux=aux))
    output = shardctl("export", tmp_path / "out.rdb", "--data", tmp_path, *options.split())
    assert "search indexes: 'products'. On Redis or Valkey, create them again" in output
    assert dict(load_head(tmp_path / "out.rdb").aux)[SEARCH_FIELD] == aux[0][1]
