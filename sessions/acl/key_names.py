"""Decides who may see text from key names, such as hot keys and learned key groups.

A key name can hold a secret, as in `limit:<API token>`.
"""

from __future__ import annotations

from sessions.acl.permissions import Permissions


def may_see_key_names(permissions: Permissions) -> bool:
    """Return whether a user may both list and read all keys."""
    return permissions.may_read_any_key([b"SCAN", b"0"])
