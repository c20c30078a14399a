"""Mistakes with directives that `make check` must find. Nothing runs this file.

mypy reports an ignore comment that is not needed, so each fails the check if its line is accepted.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal, assert_type

from router.config import Config

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues


def misspelt_names(config: Config, values: ConfigValues) -> object:
    return (
        config["maxmemroy"],  # type: ignore[index]
        config.requested("maxmemroy"),  # type: ignore[arg-type]
        values["maxmemroy"],  # type: ignore[typeddict-item]
        values.get("maxmemroy", 0),  # type: ignore[typeddict-item]
        "maxmemroy" in values,  # type: ignore[typeddict-item]
        "maxmemroy" not in config.given,  # type: ignore[typeddict-item]
    )


def wrong_values(config: Config, values: ConfigValues) -> object:
    config.commit({"appendonly": "no"})  # type: ignore[typeddict-item]
    return (
        config["appendfsync"] == "alwyas",  # type: ignore[comparison-overlap]
        values["appendonly"] == "yes",  # type: ignore[comparison-overlap]
    )


def exact_types(config: Config, values: ConfigValues) -> None:
    assert_type(config["maxmemory"], int)
    assert_type(config["appendfsync"], Literal["always", "everysec", "no"])
    assert_type(values.get("dir"), str | None)
