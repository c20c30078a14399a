"""The spellings of command-line options, and how a bad one is reported."""

from __future__ import annotations

import pytest

from router.command_line import Finished, read_command_line


def refusal(*words):
    with pytest.raises(Finished) as raised:
        read_command_line(words)
    assert raised.value.code == 1
    return raised.value.text


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("shards", "4"),
        ("SHARDS", "auto"),
        ("save", ""),
        ("save", "60 1"),
        ("bind", "127.0.0.1 ::1"),
        ("requirepass", "a=b \"c'\nport 1"),
        ("requirepass", "--port=1"),
    ],
)
def test_an_equals_sign_joins_an_option_and_its_value(name, value):
    joined = read_command_line([f"--{name}={value}", "--hz=20"])
    apart = read_command_line([f"--{name}", value, "--hz", "20"])
    assert joined.values == apart.values
    assert joined.options == apart.options == {name.lower(), "hz"}


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ("--shardz=4", "Did you mean 'shards'?"),
        ("--shards=", "In the option --shards\n"),
        ("--hz 20 --port x", "In the option --port\n"),
        ("-p 7000", "without an --option"),
    ],
)
def test_a_bad_option_is_not_blamed_on_a_file(line, hint, tmp_path):
    (tmp_path / "good.conf").write_text("hz 10\n")
    for file in ([], [str(tmp_path / "good.conf")]):
        text = refusal(*file, *line.split())
        assert hint in text
        assert "file" not in text.lower()


def test_errors_in_the_file_and_in_options_each_name_their_place(tmp_path):
    (tmp_path / "bad.conf").write_text("hz 10\nhz x")
    for file in ([str(tmp_path / "bad.conf")], [f"--include={tmp_path}/bad.conf"]):
        text = refusal(*file, "--port=x")
        assert "CONFIG FILE ERROR" in text
        assert "at line 2\n>>> 'hz x'" in text
        assert "In the option --port\n" in text
