"""Tests `shardctl -u`, which takes the connection options from a URL such as redis://host:6379."""

import click
import pytest
from click.testing import CliRunner

from shardctl.common.client import ServerError, Target
from shardctl.common.options import server_command, with_connection


def invoke(line, error=None, **environment):
    targets = []

    @click.group()
    @with_connection
    def main():
        pass

    @main.command()
    @server_command
    def go(target, as_json):
        targets.append(target)
        if error:
            raise error

    return CliRunner().invoke(main, line.split(), env=environment), targets


@pytest.mark.parametrize(
    ("line", "target"),
    [
        ("go -u redis://h", Target("h")),
        ("-u REDIS://:7 go", Target(port=7)),
        ("-u redis://pw@h:7/3 go", Target("h", 7, password="pw")),
        ("go --url valkey://me:a%40b@[::1]:7/", Target("::1", 7, user="me", password="a@b")),
        ("-u rediss://h go --insecure", Target("h", tls=True, verify=False)),
        ("-u redis://:pw@h:7 go -p 8 -a other --tls", Target("h", 8, password="other", tls=True)),
        ("-p 8 go -u redis://h:7", Target("h", 7)),
    ],
)
def test_a_url_stands_for_options(line, target):
    assert invoke(line)[1] == [target]


def test_a_url_overrides_only_the_variables_that_it_has_parts_for():
    environment = {"SHARDCTL_HOST": "other", "SHARDCTL_PASSWORD": "pw"}
    for line in "-u redis://h go", "go -u redis://h":
        assert invoke(line, **environment)[1] == [Target("h", password="pw")]


@pytest.mark.parametrize(
    "url",
    ["secret:1", "http://secret@h", "redis://secret@h:x", "redis://secret@h/x", "redis:secret"],
)
def test_a_bad_url_is_refused_without_being_shown(url):
    result, targets = invoke(f"go -u {url}")
    assert (result.exit_code, targets) == (2, [])
    assert "expected redis[s]://" in result.output
    assert "secret" not in result.output


def test_a_misspelt_directive_gets_a_suggestion():
    error = ServerError("ERR Unknown option or number of arguments for CONFIG SET - 'maxmemroy'")
    assert "Did you mean 'maxmemory'?" in invoke("go", error)[0].output
