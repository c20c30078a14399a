"""The `key-group` directive."""

from __future__ import annotations

from pathlib import Path

import pytest

from router.config import Config, ConfigError, SetError
from router.config.key_groups import value_in


def loaded(text: str) -> Config:
    config = Config()
    config.load(text)
    return config


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("# key-group a: 1", ""),
        ("key-group b: 2\nKEY-GROUP a: 1", "a: 1 b: 2"),
        ("key-group a: 1\r\nkey-group\ta: 3\r\n", "a: 3"),
        ('key-group "a: 1 b: 2"', "a: 1 b: 2"),
        ('key-group "my app:" 2', '"my app:" 2'),
        ("key-group a: 1\nkey-group NONE", "none"),
        ('key-group ""', "none"),
        ("key-group none\nkey-group none 1", "none 1"),
        ("key-group a: 1\nkey-group auto", ""),
        ("cluster-enabled yes\nkey-group none", "none"),
    ],
)
def test_lines_accumulate(text: str, value: str) -> None:
    assert loaded(text)["key-group"] == value == value_in(text)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("key-group", "expected a prefix"),
        ("key-group a:", "expected a prefix"),
        ("key-group a: 0", "between 1 and 64"),
        ("key-group a: 65", "between 1 and 64"),
        ("key-group a: two", "must be an integer"),
        ('key-group "" 1', "can't be empty"),
        (f"key-group {'a' * 1000} 1", "exceed 900 bytes"),
        ("\n".join(f"key-group {n}: 1" for n in range(33)), "at most 32"),
        ("key-group bull: 2\ncluster-enabled yes", "not allowed in cluster mode"),
    ],
    ids=lambda text: text[:20],
)
def test_invalid_rules_are_refused(text: str, reason: str) -> None:
    with pytest.raises(ConfigError, match=reason):
        loaded(text)


def test_rules_are_fixed_at_run_time() -> None:
    with pytest.raises(SetError, match="immutable"):
        Config().prepare([(b"key-group", b"a: 1")])


@pytest.mark.parametrize(
    "lines", [[], ["key-group auto"], ["key-group none"], ["key-group a: 1", 'key-group "b c" 2']]
)
def test_rewrite_keeps_the_configured_rules_and_not_the_stored_ones(lines, tmp_path: Path) -> None:
    path = tmp_path / "shardis.conf"
    path.write_text("\n".join(lines))
    config = loaded(path.read_text())
    config.file = str(path)
    config.derive("key-group", "bull: 2")
    config.rewrite()
    assert [line for line in path.read_text().splitlines() if "key-group" in line] == lines
