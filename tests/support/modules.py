"""Helpers for the replies that mention our built-in modules, such as JSON and search.

The Redis 7.2 server that tests compare with has no modules, so these replies differ from its own.
"""

from __future__ import annotations


def module_list(resp):
    """The reply to MODULE LIST, which also ends the reply to HELLO."""
    entry = b"$4\r\nname\r\n$%d\r\n%b\r\n$3\r\nver\r\n:%d\r\n"
    entry += b"$4\r\npath\r\n$0\r\n\r\n$4\r\nargs\r\n*0\r\n"
    header = b"%4\r\n" if resp == 3 else b"*8\r\n"
    versions = dict.fromkeys((b"ReJSON", b"search", b"bf", b"timeseries"), 80200)
    entries = (entry % (len(name), name, n) for name, n in {**versions, b"vectorset": 1}.items())
    return b"*5\r\n" + b"".join(header + one for one in entries)


def without_modules(reply):
    """Remove our built-in modules from a reply, so that it can be compared with Redis 7.2's.

    MODULE LIST and HELLO get an empty module list, and ACL CAT loses the modules' categories.
    """
    # Match the exact bytes, so that an unexpected list stays in the reply and fails the comparison.
    categories = b"$4\r\njson\r\n$6\r\nsearch\r\n$5\r\nbloom\r\n"
    categories += b"$6\r\ncuckoo\r\n$3\r\ncms\r\n$4\r\ntopk\r\n$7\r\ntdigest\r\n"
    categories += b"$10\r\ntimeseries\r\n$9\r\nvectorset\r\n"
    if reply.startswith(b"*30\r\n") and reply.endswith(categories):
        return b"*21" + reply[3:].removesuffix(categories)
    return reply.replace(module_list(2), b"*0\r\n").replace(module_list(3), b"*0\r\n")
