"""Tests that `shardctl export` never exports a stale snapshot.

For example, if a save is already running, the export must wait for a new one.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from shardctl.common import saving
from shardctl.common.client import ServerError
from shardctl.main import main
from shardctl.storage import files

BUSY = "ERR Background save already in progress"


class Answers:
    """A fake server that replies to each SAVE with the next item of `answers`."""

    def __init__(self, data: Path, *answers: str) -> None:
        self.data = data
        self.answers = list(answers)

    def call(self, *words: str) -> object:
        assert words[:2] == ("CONFIG", "GET")
        return ["dir", str(self.data), "dbfilename", "my.rdb"]

    def call_patiently(self, *words: str) -> str:
        assert words == ("SAVE",)
        answer = self.answers.pop(0)
        if answer.startswith("ERR"):
            raise ServerError(answer)
        (self.data / "my.rdb").touch()
        return answer


def saved_by(data: Path, *answers: str) -> tuple[Path, str]:
    server: Any = Answers(data, *answers)
    found = files._saved_by(server)
    assert not server.answers
    return found


def test_an_export_waits_for_a_save_that_began_after_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: export read the old file while another client's SAVE was still running."""
    monkeypatch.setattr(saving, "POLL_SECONDS", 0)
    assert saved_by(tmp_path, BUSY, BUSY, "OK") == (tmp_path, "my.rdb")


@pytest.mark.parametrize(
    ("answer", "said"), [("ERR", "could not save"), ("ERR unknown command 'SAVE'", "unknown")]
)
def test_an_export_ends_when_the_save_has_failed(tmp_path: Path, answer: str, said: str) -> None:
    with pytest.raises(ServerError, match=said):
        saved_by(tmp_path, answer)


def test_a_snapshot_that_is_older_than_the_log_is_not_exported(tmp_path: Path) -> None:
    """Regression: export used the stale snapshot without a warning, and missed the newest data."""
    log = tmp_path / "appendonlydir"
    log.mkdir()
    (log / "appendonly.aof.manifest").write_text("file appendonly.aof.1.incr.aof seq 1 type i\n")
    (log / "appendonly.aof.1.incr.aof").touch()
    result = CliRunner().invoke(
        main, ["export", str(tmp_path / "all.rdb"), "--data", str(tmp_path)]
    )
    assert result.exit_code == 1
    assert "appendonly yes" in result.output
    assert not (tmp_path / "all.rdb").exists()
