"""Decides whether a client may use a feature that a directive restricts.

Such a directive, for example `enable-debug-command`, is set to `no`, `yes` or `local`.
"""

from __future__ import annotations


def is_local(address: str, local_address: str) -> bool:
    """Whether a client is on this host, given its `addr` and `laddr` from CLIENT LIST."""
    # Both addresses of a Unix socket connection are its path.
    return address.startswith(("127.", "[::1]:", "[::ffff:127.")) or address == local_address


def allowed(setting: str, address: str, local_address: str, *, is_relayed: bool = False) -> bool:
    """Whether a client may use a feature that a directive such as enable-debug-command guards.

    `setting` is the directive's value: "no", "yes" or "local". The addresses are the client's
    `addr` and `laddr` in CLIENT LIST. A client that a replica forwards here (`is_relayed`) is never
    local.
    """
    return setting == "yes" or (
        setting == "local" and not is_relayed and is_local(address, local_address)
    )
