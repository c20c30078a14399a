"""Tests that shardctl falls back to older commands if a server lacks the SHARDIS command."""

from unittest.mock import Mock

import pytest

from shardctl.common.admin import call_admin
from shardctl.common.client import ServerError


def test_an_older_server_gets_the_older_spelling() -> None:
    client = Mock(call=Mock(side_effect=[ServerError("ERR unknown command 'SHARDIS'"), "OK"]))
    assert call_admin(client, "UPGRADE", "10") == "OK"
    client.call.assert_called_with("SHUTDOWN", "UPGRADE", "10")


def test_other_errors_are_not_retried() -> None:
    client = Mock(call=Mock(side_effect=[ServerError("NOPERM"), "OK"]))
    with pytest.raises(ServerError, match="NOPERM"):
        call_admin(client, "UPGRADE", "10")
