"""Evaluates the no, yes and local settings of directives such as `enable-debug-command`."""

from __future__ import annotations


def is_local(address: str, local_address: str) -> bool:
    """Whether a client with these two addresses (as sessions show them) is on this host."""
    # Both addresses of a Unix socket connection are its path.
    return address.startswith(("127.", "[::1]:", "[::ffff:127.")) or address == local_address


def allowed(setting: str, address: str, local_address: str, *, is_relayed: bool = False) -> bool:
    """Whether a client may use a feature whose directive is set to `setting`: no, yes or local.

    A client that a replica has relayed here never counts as local.
    """
    return setting == "yes" or (
        setting == "local" and not is_relayed and is_local(address, local_address)
    )
