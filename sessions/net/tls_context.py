"""Builds an ssl.SSLContext from the TLS directives.

The router builds its context first, so a bad certificate is rejected before any worker sees it.
Workers build theirs from the same files, and keep the old context if that fails. Processes that
start later inherit the router's context, including its session ticket keys.

Python's ssl module limits these directives:
  tls-ciphersuites            Needs Python 3.15. Before that it is refused rather than ignored.
  tls-session-cache-size      Has no effect. OpenSSL's default of 20480 sessions applies.
  tls-session-cache-timeout   Has no effect. OpenSSL's default applies: 7200 seconds for TLS 1.3,
                              and 300 for TLS 1.2.
  tls-session-caching no      Disables session tickets, which TLS 1.3 and most TLS 1.2 clients need
                              to resume a session. The cache by session ID stays on.
"""

from __future__ import annotations

import logging
import os
import ssl
import warnings
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues, DirectiveName

PROTOCOLS: Final = {
    "tlsv1": ssl.TLSVersion.TLSv1,
    "tlsv1.1": ssl.TLSVersion.TLSv1_1,
    "tlsv1.2": ssl.TLSVersion.TLSv1_2,
    "tlsv1.3": ssl.TLSVersion.TLSv1_3,
}
SWITCHES: Final = {
    "tlsv1": ssl.OP_NO_TLSv1,
    "tlsv1.1": ssl.OP_NO_TLSv1_1,
    "tlsv1.2": ssl.OP_NO_TLSv1_2,
    "tlsv1.3": ssl.OP_NO_TLSv1_3,
}
DEFAULT_PROTOCOLS: Final = ("tlsv1.2", "tlsv1.3")
CLIENT_CERTIFICATES: Final = {
    "no": ssl.CERT_NONE,
    "optional": ssl.CERT_OPTIONAL,
    "yes": ssl.CERT_REQUIRED,
}
DIRECTIVES: Final[frozenset[DirectiveName]] = frozenset(
    {
        "tls-auth-clients",
        "tls-ca-cert-dir",
        "tls-ca-cert-file",
        "tls-cert-file",
        "tls-ciphers",
        "tls-ciphersuites",
        "tls-client-cert-file",
        "tls-client-key-file",
        "tls-client-key-file-pass",
        "tls-dh-params-file",
        "tls-key-file",
        "tls-key-file-pass",
        "tls-prefer-server-ciphers",
        "tls-protocols",
        "tls-session-caching",
    }
)
"""The directives that define a context.

Setting one rebuilds the context even if the value is unchanged, which is how to load renewed
certificates from the same paths.
"""
OUTGOING: Final = ("tls-replication", "tls-cluster")

logger = logging.getLogger("shardis")
_last_outgoing: dict[tuple[Any, ...], ssl.SSLContext] = {}  # TLS directives -> last good context


class TlsError(Exception):
    """The TLS directives are invalid. The reason has been logged."""


def server_context(settings: ConfigValues) -> ssl.SSLContext:
    """Build the context for incoming connections. Raises TlsError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _configure(context, settings, CLIENT_CERTIFICATES[settings["tls-auth-clients"]])
    if not settings["tls-session-caching"]:
        context.options |= ssl.OP_NO_TICKET
        context.num_tickets = 0
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_COMPRESSION | ssl.OP_SINGLE_DH_USE
    if settings["tls-dh-params-file"]:
        try:
            context.load_dh_params(settings["tls-dh-params-file"])
        except OSError as error:
            raise _refused(
                f"Failed to load DH params file: {settings['tls-dh-params-file']}: {error}"
            ) from None
    return context


def as_client(settings: ConfigValues) -> ConfigValues:
    """Return the settings with any client certificate in place of the server's."""
    if not settings["tls-client-cert-file"]:
        return settings
    return {
        **settings,
        "tls-cert-file": settings["tls-client-cert-file"],
        "tls-key-file": settings["tls-client-key-file"],
        "tls-key-file-pass": settings["tls-client-key-file-pass"],
    }


def client_context(settings: ConfigValues) -> ssl.SSLContext:
    """Build the context for outgoing connections. Raises TlsError.

    As in Redis, the peer's certificate is verified against the CA, but its hostname is not.
    """
    settings = as_client(settings)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    _configure(context, settings, ssl.CERT_REQUIRED)
    return context


def check_outgoing(settings: ConfigValues) -> None:
    """Raise TlsError if outgoing connections use TLS, but their files are unusable."""
    if any(settings[name] for name in OUTGOING):
        client_context(settings)


def outgoing_context(settings: ConfigValues) -> ssl.SSLContext:
    """Build a TLS context for outgoing connections from the current certificate files.

    If the files have become invalid, return the last good context for the same settings. Raises
    TlsError if there is none.
    """
    directives = tuple(value for name, value in settings.items() if name.startswith("tls-"))
    try:
        context = client_context(settings)
    except TlsError:
        if directives not in _last_outgoing:
            raise
        return _last_outgoing[directives]
    _last_outgoing.clear()
    _last_outgoing[directives] = context
    return context


def migration_context(settings: ConfigValues) -> ssl.SSLContext | None:
    """Return the context for a MIGRATE connection, or None for plain TCP. Raises OSError."""
    try:
        return outgoing_context(settings) if settings["tls-cluster"] else None
    except TlsError as error:
        raise OSError(str(error)) from None


def _configure(context: ssl.SSLContext, settings: ConfigValues, verify: ssl.VerifyMode) -> None:
    if not settings["tls-cert-file"]:
        raise _refused("No tls-cert-file configured!")
    if not settings["tls-key-file"]:
        raise _refused("No tls-key-file configured!")
    authority = settings["tls-ca-cert-file"] or None, settings["tls-ca-cert-dir"] or None
    if verify is not ssl.CERT_NONE and not any(authority):
        raise _refused(
            "Either tls-ca-cert-file or tls-ca-cert-dir must be specified when tls-cluster, "
            "tls-replication or tls-auth-clients are enabled!"
        )
    _set_protocols(context, settings["tls-protocols"])
    _load_certificate(context, settings)
    if any(authority):
        try:
            context.load_verify_locations(*authority)
        except OSError as error:
            raise _refused(
                f"Failed to configure CA certificate(s) file/directory: {error}"
            ) from None
    context.verify_mode = verify
    _set_ciphers(context, settings)


def _refused(reason: str) -> TlsError:
    logger.warning("%s", reason)
    return TlsError(reason)


def _set_protocols(context: ssl.SSLContext, text: str) -> None:
    names = text.lower().split(" ") if text else list(DEFAULT_PROTOCOLS)
    if not set(names) <= PROTOCOLS.keys():
        raise _refused(
            "Invalid tls-protocols specified. "
            "Use a combination of 'TLSv1', 'TLSv1.1', 'TLSv1.2' and 'TLSv1.3'."
        )
    chosen = [name for name in PROTOCOLS if name in names]
    with warnings.catch_warnings():
        # The ssl module deprecates old TLS versions, but the operator has asked for them. It also
        # deprecates OP_NO_TLS*, the only way to disable a version between two enabled ones.
        warnings.simplefilter("ignore", DeprecationWarning)
        context.minimum_version = PROTOCOLS[chosen[0]]
        context.maximum_version = PROTOCOLS[chosen[-1]]
        for name, switch in SWITCHES.items():
            if name not in names:
                context.options |= switch


def _load_certificate(context: ssl.SSLContext, settings: ConfigValues) -> None:
    certificate, key = settings["tls-cert-file"], settings["tls-key-file"]
    password: str = settings["tls-key-file-pass"]
    try:
        # Always pass a password, or OpenSSL would prompt for one on the terminal.
        context.load_cert_chain(certificate, key, lambda: password.encode(errors="surrogateescape"))
    except (OSError, ValueError) as error:
        message = f"Failed to load certificate: {certificate}, {key}: {error}"
        is_relative = not (os.path.isabs(certificate) and os.path.isabs(key))
        if isinstance(error, FileNotFoundError) and is_relative:
            message += ". Relative paths start at the 'dir' directive."
        raise _refused(message) from None


def _set_ciphers(context: ssl.SSLContext, settings: ConfigValues) -> None:
    try:
        # Use OpenSSL's default list, as redis-server does. Python's is more restrictive.
        context.set_ciphers(settings["tls-ciphers"] or "DEFAULT")
    except ssl.SSLError, UnicodeError:
        raise _refused(f"Failed to configure ciphers: {settings['tls-ciphers']}") from None
    suites = settings["tls-ciphersuites"]
    if suites:
        set_suites = getattr(context, "set_ciphersuites", None)
        if set_suites is None:
            raise _refused("tls-ciphersuites needs Python 3.15 or newer")
        try:
            set_suites(suites)
        except ssl.SSLError, UnicodeError:
            raise _refused(f"Failed to configure ciphersuites: {suites}") from None
    if not settings["tls-prefer-server-ciphers"]:
        context.options &= ~ssl.OP_CIPHER_SERVER_PREFERENCE  # Python sets it by default
