"""Preserves CONFIG SET and ACL changes in a live upgrade from a version that cannot send them.

The new server connects to the old one as the default user, and runs CONFIG GET and ACL LIST. The
old server does not remember what it loaded, so a value that differs from the config or ACL file
counts as a runtime change. But if the file was edited after the old server started, the file wins.

The old server may deny this access although the files allow it. That means that it was locked down
at run time. The upgrade is then refused, because it would remove that protection.
"""

from __future__ import annotations

import contextlib
import os
import socket
import ssl
import time
from collections.abc import Sequence
from typing import Final

from actors.ipc.listening import Listener
from actors.system.container import processors
from actors.system.proc_stat import Field, read_stat
from protocol.client.requests import encode
from protocol.replies import elements, replies
from protocol.settings.words import bytes_of, text_of
from router.acl.rules import RuleError, hashed
from router.acl.users import Acl
from router.common.log import logger
from router.config import DIRECTIVES, Config
from router.control.lifecycle.runtime_state import RuntimeState, as_text, is_carried, is_open
from router.control.lifecycle.upgrade_new import STATE_BYTES_MAX, UpgradeError
from sessions.acl.accounts import DEFAULT_USER
from sessions.net.tls_context import as_client

TIMEOUT_SECONDS: Final = 10.0
LOCAL_HOSTS: Final = ("127.0.0.1", "::1", "0.0.0.0", "::")
QUERIES: Final = ((b"CONFIG", b"GET", b"*"), (b"ACL", b"LIST"))
LOCKED_DOWN: Final = (
    "the running server has a password or ACL rules that are not in its configuration, and is too "
    "old to hand them over. Save them with CONFIG REWRITE or ACL SAVE and retry, or restart the "
    "server with them configured"
)


def probe(config: Config, acl: Acl, sockets: Sequence[Listener], pid: int) -> RuntimeState:
    """Query the server being upgraded, and return the settings and ACL users changed at run time.

    `config` and `acl` hold the values from the files, for comparison. `sockets` and `pid` are the
    old server's listening sockets and process ID. Raises UpgradeError.
    """
    listener = min(sockets, key=lambda one: (one.kind == "tls", not _is_local(one)))
    started = _start_time(pid)
    config_edited = _modified_since(config.files, started)
    users_edited = _modified_since(
        [config["aclfile"]] if config["aclfile"] else config.files, started
    )
    anonymous = is_open(acl.loaded[DEFAULT_USER])
    password = bytes_of(config["requirepass"])
    try:
        settings, users = _query(listener, config, password)
    except (OSError, ValueError) as error:
        needs_certificate = listener.kind == "tls" and config["tls-auth-clients"] == "yes"
        if anonymous and not needs_certificate:
            raise UpgradeError(f"can't check the running server for a password: {error}") from None
        settings = users = b""

    knows_password = acl.default.enabled and hashed(password) in acl.default.passwords
    if anonymous or (knows_password and not users_edited):
        for query, reply in zip(QUERIES, (settings, users), strict=True):
            restricted = reply.startswith(b"-NOPERM") and acl.permits(DEFAULT_USER, query)
            if restricted or reply.startswith(b"-NOAUTH"):
                raise UpgradeError(LOCKED_DOWN)

    state = RuntimeState()
    if settings.startswith(b"*"):
        _add_directives(state, config, _strings(settings), edited=config_edited)
    else:
        logger.warning("Upgrade: can't read the old server's settings; using the configured ones")
    if users.startswith(b"*"):
        _add_users(state, acl, _strings(users), edited=users_edited)
    else:
        logger.warning("Upgrade: can't read the old server's ACL users; using the configured ones")
    return state


def _add_directives(
    state: RuntimeState, config: Config, flat: list[bytes], *, edited: bool
) -> None:
    running = dict(zip(map(text_of, flat[::2]), map(text_of, flat[1::2]), strict=True))
    for name in ("shards", "io-workers"):
        if not config.requested(name) and running.get(name) == str(processors()):
            del running[name]  # the old version's default, not a runtime change
    for directive in DIRECTIVES:
        name = directive.name
        configured = config.requested(name)
        is_changed = name in running and running[name] != directive.kind.show(configured)
        if is_changed and is_carried(name):
            state.directives[name] = None if edited else as_text(name, configured), running[name]


def _add_users(state: RuntimeState, acl: Acl, lines: list[bytes], *, edited: bool) -> None:
    running = {}
    for line in lines:
        _, name, *words = line.split(b" ")
        try:
            running[name] = acl.rules.changed(acl.rules.new_user(name), words).definition()
        except RuleError:
            raise UpgradeError(f"can't parse the rules of ACL user {text_of(name)!r}") from None
    for name in sorted(running.keys() | acl.loaded.keys()):
        configured, current = acl.loaded.get(name), running.get(name)
        if configured == current or (edited and current is None):
            continue
        # An edited file may have revoked the user, so it must win. Recording [] as the loaded
        # rules ensures that: no real definition equals [], so the merge sees a conflict.
        state.users[text_of(name)] = [] if edited else configured, current


def _query(listener: Listener, config: Config, password: bytes) -> list[bytes]:
    """Send QUERIES to the old server at `listener`'s address, and return the raw replies.

    Raises OSError, ValueError.
    """
    commands = [(b"AUTH", password)] if password else []
    request = b"".join(map(encode, (*commands, *QUERIES, (b"QUIT",))))
    with contextlib.ExitStack() as stack:
        connection = stack.enter_context(socket.socket(listener.family))
        connection.settimeout(TIMEOUT_SECONDS)
        connection.connect(listener.getsockname())
        if listener.kind == "tls":
            connection = stack.enter_context(_tls_context(config).wrap_socket(connection))
        connection.sendall(request)
        data = stack.enter_context(connection.makefile("rb")).read(STATE_BYTES_MAX)
    found = replies(data)[len(commands) : -1]
    if len(found) != len(QUERIES):
        raise ConnectionError("the server closed the connection")
    return found


def _tls_context(config: Config) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # The peer needs no verification: this process holds its listening socket.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if config["tls-auth-clients"] == "yes":
        own = as_client(config.values)
        context.load_cert_chain(own["tls-cert-file"], own["tls-key-file"], own["tls-key-file-pass"])
    return context


def _strings(reply: bytes) -> list[bytes]:
    return [bulk.partition(b"\r\n")[2][:-2] for bulk in elements(reply) or ()]


def _is_local(listener: Listener) -> bool:
    """Whether the listener accepts local connections, the only ones that protected mode admits."""
    return listener.family == socket.AF_UNIX or listener.getsockname()[0] in LOCAL_HOSTS


def _start_time(pid: int) -> float:
    """Return a process's Unix start time, rounded up to a clock tick; 0 if unknown."""
    (ticks,) = read_stat(Field.START_TIME, pid=pid)
    if not ticks:
        return 0.0
    booted = time.time() - time.clock_gettime(time.CLOCK_BOOTTIME)
    return booted + (ticks + 1) / os.sysconf("SC_CLK_TCK")


def _modified_since(paths: Sequence[str], moment: float) -> bool:
    try:
        return any(max(os.stat(path).st_ctime, os.lstat(path).st_ctime) > moment for path in paths)
    except OSError:
        return True
