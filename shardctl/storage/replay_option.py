"""The --setting option of the commands that replay an AOF or a backup in this process."""

from __future__ import annotations

from typing import Any, Final

import click

PREFIXES: Final = ("ts-", "bf-", "cf-", "stream-idmp-")


def known_settings() -> dict[str, Any]:
    """Return the running command's settings, by directive. A caller may add to them."""
    context = click.get_current_context(silent=True)
    return {} if context is None else context.meta.setdefault(__name__, {})


def _remember(context: click.Context, option: click.Parameter, texts: tuple[str, ...]) -> None:
    for text in texts:
        from router.config.directives import BY_NAME
        from router.config.kinds import ValueRefused
        from router.config.module_options import BLOOM_OPTIONS, TIME_SERIES_OPTIONS

        given, equals, value = text.partition("=")
        name = (BLOOM_OPTIONS | TIME_SERIES_OPTIONS).get(given.upper(), given.lower())
        if not (equals and name in BY_NAME and name.startswith(PREFIXES)):
            raise click.BadParameter(f"expected NAME=VALUE for {'*, '.join(PREFIXES)}*: {text}")
        try:
            known_settings()[name] = BY_NAME[name].kind.parse([value], None)
        except ValueRefused as error:
            raise click.BadParameter(f"{name}: {error}") from None


SETTING: Final = click.option(
    "--setting",
    metavar="NAME=VALUE",
    multiple=True,
    expose_value=False,
    callback=_remember,
    help="Replay writes with this module option of the server that logged them, such as "
    "ts-retention-policy=60000 or ERROR_RATE=0.001. Can be repeated.",
)
