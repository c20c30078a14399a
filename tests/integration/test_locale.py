"""`locale-collate` orders strings in SORT ... ALPHA and in Lua, as in Redis."""

from __future__ import annotations

import subprocess

import pytest

from tests.support.resp_client import bulk, encode
from tests.support.servers import Configuration, ServerError, Shardis

LOCALE = "xx_XX"
BY_BYTES = [b"B", b"C", b"a", b"ab", b"b"]
BY_LOCALE = [b"a", b"ab", b"b", b"B", b"C"]
SORT_IN_LUA = "local all = redis.call('LRANGE', 'l', 0, -1) table.sort(all) return all"
OK = b"+OK\r\n"


@pytest.fixture(autouse=True)
def only_locale(tmp_path, monkeypatch):
    """Install a locale that orders aAbBcC. It needs localedef, but none of its data files."""
    characters = "".join(f"<U{code:04X}> \\x{code:02x}\n" for code in range(128))
    (tmp_path / "map").write_text(f"<code_set_name> ASCII\nCHARMAP\n{characters}END CHARMAP\n")
    order = "".join(f"<U{code:04X}>\n" for code in b"aAbBcC")
    (tmp_path / "source").write_text(
        f"LC_COLLATE\norder_start forward\n{order}UNDEFINED\norder_end\nEND LC_COLLATE\n"
    )
    files = "-f", tmp_path / "map", "-i", tmp_path / "source", tmp_path / LOCALE
    # It warns of the other categories, and so exits with 1.
    made = subprocess.run(["localedef", "-c", *files], capture_output=True, check=False)
    assert (tmp_path / LOCALE / "LC_COLLATE").exists(), made.stderr
    monkeypatch.setenv("LOCPATH", str(tmp_path))
    for name in ("LC_ALL", "LC_COLLATE", "LANG"):
        monkeypatch.delenv(name, raising=False)


def assert_order(server, expected):
    with server.client() as client:
        client.pipeline([("DEL", "l"), ("RPUSH", "l", *BY_BYTES[::-1])])
        client.call("MSET", *(word for one in BY_BYTES for word in (b"w" + one, one)))
        assert client.call("SORT", "l", "ALPHA") == encode(*expected)
        assert client.call("SORT", "l", "ALPHA", "DESC", "LIMIT", 1, 2) == encode(*expected[3:1:-1])
        assert client.call("EVAL", SORT_IN_LUA, 1, "l") == encode(*expected)
        in_worker = "redis.call('DBSIZE') " + SORT_IN_LUA
        assert client.call("EVAL", in_worker, 1, "l") == encode(*expected)
        client.call("SORT", "l", "ALPHA", "STORE", "stored")
        assert client.call("LRANGE", "stored", 0, -1) == encode(*BY_BYTES)
        client.call("RPUSH", "l", "weightless")
        assert client.call("SORT", "l", "BY", "w*", "ALPHA") == encode(b"weightless", *expected)


def set_locale(server, name):
    with server.client() as client:
        return client.call("CONFIG", "SET", "locale-collate", name)


def test_the_environment_names_the_default(own_server, monkeypatch):
    monkeypatch.setenv("LANG", LOCALE)
    server = own_server()
    assert_order(server, BY_LOCALE)
    assert set_locale(server, "POSIX") == OK
    assert_order(server, BY_BYTES)
    assert set_locale(server, "") == OK
    assert_order(server, BY_LOCALE)


def test_an_invalid_name_changes_nothing(own_server):
    server = own_server(extra=("--locale-collate", LOCALE))
    assert set_locale(server, "nonsense") == (
        b"-ERR CONFIG SET failed (possibly related to argument 'locale-collate') - "
        b"Invalid locale name\r\n"
    )
    with server.client() as client:
        assert client.call("CONFIG", "GET", "locale-collate").endswith(bulk(LOCALE.encode()))
    assert_order(server, BY_LOCALE)


def test_an_invalid_name_prevents_the_start():
    server = Shardis(Configuration(extra=("--locale-collate", "nonsense")))
    try:
        with pytest.raises(ServerError, match="Failed to configure LOCALE for invalid locale name"):
            server.start()
    finally:
        server.kill()


def test_a_missing_locale_in_the_environment_means_byte_order(own_server, monkeypatch):
    monkeypatch.setenv("LANG", "nonsense")
    server = own_server()
    assert server.log().count("LANG is not installed") == 1
    assert_order(server, BY_BYTES)
    assert set_locale(server, LOCALE) == OK
    assert_order(server, BY_LOCALE)
    assert set_locale(server, "") == OK
    assert_order(server, BY_BYTES)
