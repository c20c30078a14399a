"""Splits network addresses, as clients, INFO and CLUSTER NODES write them."""


def split_address(address: str) -> tuple[str, str]:
    """Return the host and the port of `host:port` or `[ipv6]:port`, without validating either.

    An IPv6 host loses its brackets, and need not have any. Without a colon, the host is empty.
    """
    host, _, port = address.rpartition(":")
    return host.strip("[]"), port
