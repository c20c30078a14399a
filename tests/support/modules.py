"""Helpers for the replies that mention our built-in modules, such as JSON and search.

The Redis 7.2 server that tests compare with has no modules, so these replies differ from its own.
"""

from __future__ import annotations

# Each module's version and ACL categories.
MODULES = {
    "ReJSON": (80200, "json"),
    "search": (80200, "search"),
    "bf": (80200, "bloom cuckoo cms topk tdigest"),
    "timeseries": (80200, "timeseries"),
    "vectorset": (1, "vectorset"),
}
CATEGORIES = [name.encode() for _, names in MODULES.values() for name in names.split()]
CATEGORIES_OF_72 = 21


def module_list(resp):
    """The reply to MODULE LIST, which also ends the reply to HELLO."""
    entry = b"$4\r\nname\r\n$%d\r\n%b\r\n$3\r\nver\r\n:%d\r\n"
    entry += b"$4\r\npath\r\n$0\r\n\r\n$4\r\nargs\r\n*0\r\n"
    header = b"%4\r\n" if resp == 3 else b"*8\r\n"
    entries = (entry % (len(name), name.encode(), n) for name, (n, _) in MODULES.items())
    return b"*%d\r\n" % len(MODULES) + b"".join(header + one for one in entries)


def without_modules(reply):
    """Remove our built-in modules from a reply, so that it can be compared with Redis 7.2's.

    MODULE LIST and HELLO get an empty module list, and ACL CAT loses the modules' categories.
    """
    # Match the exact bytes, so that an unexpected list stays in the reply and fails the comparison.
    header = b"*%d\r\n" % (CATEGORIES_OF_72 + len(CATEGORIES))
    categories = b"".join(b"$%d\r\n%b\r\n" % (len(name), name) for name in CATEGORIES)
    if reply.startswith(header) and reply.endswith(categories):
        return b"*%d\r\n" % CATEGORIES_OF_72 + reply.removeprefix(header).removesuffix(categories)
    return reply.replace(module_list(2), b"*0\r\n").replace(module_list(3), b"*0\r\n")
