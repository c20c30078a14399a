"""Catches a container that was given a password in a variable which the server does not read."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

PASSWORD_VARIABLES: Final = ("REDIS_PASSWORD", "VALKEY_PASSWORD")
NO_PASSWORD: Final = ("", "null")  # the latter is the default in Laravel's .env
ARGUMENTS_VARIABLE: Final = "REDIS_ARGS"
PASSWORD_OPTION: Final = re.compile(
    r"""--requirepass[=\s]+(?!--|""|'')\S|--user\s+default\s(?:(?!--).)*[>#]\S""", re.IGNORECASE
)


def ignored_password(environment: Mapping[str, str]) -> str:
    """Return a warning for a server without a password, or "" if no variable holds one either.

    Other Redis images act on these variables, so their user expects a protected server.
    """
    names = [name for name in PASSWORD_VARIABLES if environment.get(name, "") not in NO_PASSWORD]
    if PASSWORD_OPTION.search(environment.get(ARGUMENTS_VARIABLE, "")):
        names.append(ARGUMENTS_VARIABLE)
    if not names:
        return ""
    return (
        f"{names[0]} holds a password, but this image does not read that variable, so the server "
        f"would accept any client. Add --requirepass to the command, or unset {names[0]}"
    )
