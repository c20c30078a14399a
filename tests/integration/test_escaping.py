"""Names that clients choose are escaped wherever they are displayed or exported.

A malicious name must not be able to inject terminal control codes, reverse the direction of text,
or break a parser.
"""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest
from click.testing import CliRunner

from protocol.slots import key_slot
from shardctl.main import main
from tests.support.browsing import Browser
from tests.support.servers import Configuration, Shardis, free_port

pytestmark = pytest.mark.usefixtures("ours_only")
NAME = "é\x1b[2J\u202e\u2028z"
ESCAPED = r"é\x1b[2J\xe2\x80\xae\xe2\x80\xa8z"


@pytest.fixture(scope="module")
def port() -> int:
    return free_port()


@pytest.fixture(scope="module")
def server(port: int) -> Iterator[Shardis]:
    """A server whose diagnostics contain NAME, a string with control characters.

    NAME is used as a key, a slow log argument, a config value, an error code and the name of a
    connected user.
    """
    server = Shardis(Configuration(shards=2, workers=2, extra=("--dashboard-port", str(port))))
    server.start()
    with server.client() as client:
        client.call("ACL", "SETUSER", NAME, "on", ">secret", "~*", "+@all")
        assert client.call("AUTH", NAME, "secret") == b"+OK\r\n"
        client.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
        client.call("SET", NAME, "x" * 5000)
        client.call("CONFIG", "SET", "slowlog-log-slower-than", -1)
        assert client.call("CONFIG", "SET", "proc-title-template", NAME) == b"+OK\r\n"
        for code in (NAME, NAME.replace("\x1b", r"\x1b"), "X\u2028used_memory"):
            client.call("EVAL", "return {err = ARGV[1] .. ' failed'}", 0, code)
        yield server
    server.stop()


@pytest.fixture
def browser(server: Shardis, port: int) -> Browser:
    browser = Browser(port).wait()
    browser.request("/")
    browser.begin()
    return browser


def output(server: Shardis, *words: str) -> str:
    return CliRunner().invoke(main, [*words, "--port", str(server.port)], color=True).output


@pytest.mark.parametrize(
    "words",
    [
        ("big",),
        ("bigkeys",),
        ("slowlog",),
        ("clients",),
        ("slots", NAME),
        ("config", "get", "proc-title-template"),
        ("config", "set", NAME, "1"),
    ],
    ids=lambda words: words[0],
)
def test_shardctl_escapes_names(server: Shardis, words: tuple[str, ...]) -> None:
    text = output(server, *words)
    assert r"\x1b[2J" in text
    assert text.replace("\n", "").isprintable()


def test_shardctl_hot_escapes_keys(server: Shardis) -> None:
    output(server, "hot", "--wait", "0")  # starts the sampling
    with server.client() as client:
        client.pipeline([("STRLEN", NAME)] * 5000)
    assert ESCAPED in output(server, "hot")


def test_shardctl_json_has_the_real_names(server: Shardis) -> None:
    for command in ("big", "bigkeys"):
        text = output(server, command, "--json")
        assert text.isascii()
        assert json.loads(text)["keys"][0]["key"] == NAME
    assert NAME in [one["user"] for one in json.loads(output(server, "clients", "--json"))]


def test_metrics_have_one_series_per_escaped_error_code(browser: Browser) -> None:
    text = browser.request("/metrics").body.decode()
    assert text.replace("\n", "").isprintable()
    label = ESCAPED.replace("\\", "\\\\")
    assert f'redis_errors_total{{err="{label}"}} 2.0' in text


def test_the_dashboard_escapes_names(server: Shardis, browser: Browser) -> None:
    output(server, "big")  # waits until the shards have seen all keys
    assert browser.sign_in(NAME, "secret").status == 200
    slot = f"slots/{key_slot(NAME.encode())}"
    for path in ("keys", slot, "slowlog", "clients", "config", "session"):
        text = browser.request(f"/api/{path}").body.decode()
        assert json.dumps(ESCAPED, ensure_ascii=False)[1:-1] in text, path
    error = browser.act("config", {"name": NAME, "value": "1"}).json["error"]
    assert r"\x1b[2J" in error
    assert error.isprintable()
