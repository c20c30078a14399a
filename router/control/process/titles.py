"""Builds the process titles that `ps` shows.

The router's title comes from proc-title-template, and a child's from its role.
"""

from __future__ import annotations

import re
import sys
from typing import Any

from actors.system.process import set_name, set_title
from router.config import Config

PLACEHOLDER = re.compile(r"\{\{|\{([^{}]*)\}|\{")  # an escaped brace, a variable, or a stray brace


class TemplateError(ValueError):
    """The template is malformed, has an unknown variable, or expands to nothing."""


def listen_address(config: Config) -> str:
    """Return the first address that the server listens on, formatted for a process title."""
    tls_port = config.values.get("tls-port", 0)
    if not config["port"] and not tls_port:
        return f"unixsocket:{config['unixsocket']}"
    first = (config["bind"].split() or ["*"])[0]
    return f"{first}:{config['port'] or tls_port}"


def expand(template: str, config: Config, title: str) -> str:
    """Expand a proc-title-template, with `title` as the value of {title}. Raises TemplateError.

    "{{" stands for a brace, as in Redis.
    """
    cluster = config.values.get("cluster-enabled", False)
    variables: dict[str, Any] = {
        "title": title,
        "listen-addr": listen_address(config),
        "server-mode": "[cluster]" if cluster else "",
        "config-file": config.file or "-",
        "port": config["port"],
        "tls-port": config.values.get("tls-port", 0),
        "unixsocket": config["unixsocket"],
    }

    def value(found: re.Match[str]) -> str:
        if found[0] == "{{":
            return "{"
        if found[1] not in variables:
            raise TemplateError(template)
        return str(variables[found[1]])

    result = PLACEHOLDER.sub(value, template).strip(" ")
    if not result:
        raise TemplateError(template)
    return result


def name_router(config: Config, template: str) -> None:
    """Set the router's process title. Raises TemplateError."""
    title = expand(template, config, sys.argv[0])
    set_name(b"shardis-server")
    if config["set-proc-title"]:
        set_title(title.encode("utf-8", "surrogateescape"))


def name_sentinel(config: Config) -> None:
    """Set a sentinel's process title, in the form that Redis uses."""
    if config["set-proc-title"]:
        title = f"{sys.argv[0]} {listen_address(config)} [sentinel]"
        set_title(title.encode("utf-8", "surrogateescape"))


def child_title(config: Config, role: str, index: int) -> bytes:
    """Return the title of a child process, or b"" to leave it unchanged."""
    if not config["set-proc-title"]:
        return b""
    address = listen_address(config)
    name = role if role in ("replicator", "merger") else f"{role} {index}"
    return f"{sys.argv[0]}: {name} {address}".encode("utf-8", "surrogateescape")
