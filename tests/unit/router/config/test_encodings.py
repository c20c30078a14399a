"""Config and ACL files in the text encodings that editors on other systems use."""

from pathlib import Path

import pytest

from router.acl.rules import hashed
from router.acl.users import Acl
from router.command_line import read_command_line
from router.table import full_table


@pytest.mark.parametrize("newline", ["\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_files_with_a_bom_and_comments_load_and_can_be_rewritten(
    encoding: str, newline: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    digest = hashed(b"x").decode()
    for name, text in {
        "a.conf": "include b.conf\r\naclfile users.acl\r\n",
        "b.conf": "rename-command keys é\r\n",
        "users.acl": f"# Users\r\n  #user old on nopass\r\nuser u on #{digest}\r\n",
    }.items():
        Path(name).write_bytes(f"\ufeff{text}".replace("\r\n", newline).encode(encoding))
    for _ in range(2):
        config = read_command_line(["a.conf"])
        assert config.lines["rename-command"] == [["keys", "é"]]
        config.rewrite()
    users = Acl(config, full_table()).users
    assert set(users) == {b"default", b"u"}
    assert list(users[b"u"].passwords) == [hashed(b"x")]
