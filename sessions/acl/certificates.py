"""Logs a client in as the ACL user that its TLS certificate names (tls-auth-clients-user)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Protocol

from sessions.acl.denials import DENIED_CERTIFICATE, TOPLEVEL
from sessions.stats.client_info import ClientInfo

if TYPE_CHECKING:
    from sessions.acl.accounts import Accounts
    from sessions.acl.permissions import Permissions


class NewClient(ClientInfo, Protocol):
    def authenticate(self, permissions: Permissions) -> None: ...


def log_in_by_certificate(
    accounts: Accounts, session: NewClient, certificate: Mapping[str, Any], field: str
) -> None:
    """Log a client in as the first enabled ACL user that its verified certificate names.

    `field` is the part of the certificate that holds user names: "CN" or "URI". If no name matches
    an enabled user, the session is left unchanged.
    """
    names = [name.encode() for name in _names(certificate, field)]
    for name in names:
        account = accounts.by_name.get(name)
        if account is not None and account.enabled:
            session.authenticate(account.permissions)
            return
    if names:
        accounts.denials.note(DENIED_CERTIFICATE, TOPLEVEL, b"", names[-1], session)


def _names(certificate: Mapping[str, Any], field: str) -> list[str]:
    """Return the user names that a certificate offers.

    If `field` is "URI", these are the URIs in subjectAltName. Otherwise the only one is the
    subject's first common name.
    """
    if field == "URI":
        return [value for kind, value in certificate.get("subjectAltName", ()) if kind == "URI"]
    subject = certificate.get("subject", ())
    return [value for part in subject for kind, value in part if kind == "commonName"][:1]
