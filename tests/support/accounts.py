"""Test helpers that build Permissions objects, and the router's messages about ACL users."""

from __future__ import annotations

from typing import Any

from protocol.table import NativeTable
from router.acl.users import Acl
from router.config import Config
from sessions.acl.accounts import DEFAULT_NUMBER, DEFAULT_USER, UNRESTRICTED
from sessions.acl.permissions import Permissions


def password_message(password: str) -> dict[str, Any]:
    """Return the message that the router sends to its children after CONFIG SET requirepass.

    It describes a default user with this password and all permissions.
    """
    from router.acl.rules import hashed

    hashes = [hashed(password.encode())] if password else []
    user = [DEFAULT_NUMBER, DEFAULT_USER, True, not password, hashes, UNRESTRICTED, None]
    return {"op": "users", "changed": [user], "removed": [], "caller": 0}


def permissions_of(table: NativeTable, *rules: bytes) -> Permissions:
    """Return the permissions of a new user with these ACL rules. `table` is the command table."""
    acl = Acl(Config(), table.table)
    acl.set_user(b"u", rules)
    permissions = Permissions(table, 2, b"u")
    permissions.assign([one.compile(acl.catalog) for one in acl.users[b"u"].selectors])
    return permissions
