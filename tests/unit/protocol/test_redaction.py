"""An error keeps what an operator needs, and loses whatever may quote a password."""

from __future__ import annotations

import pytest

from protocol.client.redaction import login_error, without_user_info
from protocol.errors import unknown_command
from router.config.reader import without_secrets

WRONGPASS = b"WRONGPASS invalid username-password pair or user is disabled."


@pytest.mark.parametrize("password", [b"s3cret", b"it's", b"a\r\nb", b"a\0b", b"long" * 100, b""])
def test_an_unknown_command_is_named_without_its_arguments(password):
    error = unknown_command([b"HELLO", b"2", b"AUTH", b"default", password]).message
    assert login_error(error, password) == b"ERR unknown command 'HELLO'"


@pytest.mark.parametrize(
    ("error", "password", "shown"),
    [
        (b"ERR bad password s3cret", b"s3cret", b"ERR"),
        (b"-ERR bad password S3CRET!", b"s3cret", b"-ERR"),
        (b"ERR cannot run AUTH_a-long-pas...", b"a-long-password", b"ERR"),
        (b'ERR bad password "\\xff\\xfe"', b"\xff\xfe", b"ERR"),
        (b"ERR bad password a b", b"a\nb", b"ERR"),
        (b"ERR unknown command `AUTH` `s3`", b"s3cret", b"ERR unknown command `AUTH`"),
        (WRONGPASS + b" s3cret", b"s3cret", WRONGPASS),
        (b"s3cret is wrong", b"s3cret", b""),
    ],
)
def test_other_wordings_lose_all_but_their_opening(error, password, shown):
    assert login_error(error, password) == shown + b" (redacted)"


@pytest.mark.parametrize("password", [b"s3cret", b"password", b"e", b"ERR", b"user", b""])
@pytest.mark.parametrize(
    "error",
    [
        WRONGPASS,
        b"ERR max number of clients reached",
        b"STUCK shard 0 is down",
        b"ERR the proxy can't reach its backend",
        b"DENIED Send 'CONFIG SET protected-mode no'",
    ],
)
def test_an_ordinary_error_is_unchanged_whatever_the_password(error, password):
    assert login_error(error, password) == error


def test_only_the_user_info_of_a_url_is_masked():
    assert without_user_info("at s3://id:a/b@c@host/key now") == "at s3://(redacted)@host/key now"
    assert without_user_info("s3://bucket/key of me@host") == "s3://bucket/key of me@host"


@pytest.mark.parametrize(
    "line", ["tls-auth-clients x", "dir /etc/passwd x", "user a nopass +x", "requirepass"]
)
def test_a_config_line_without_a_password_is_quoted_whole(line):
    assert without_secrets(line) == line
