"""Wait for a file descriptor with poll(), because select() fails for descriptors from 1,024 up.

Tests can reach such numbers when many sockets and files have not been garbage-collected yet.
"""

import select


def is_readable(file, timeout_seconds=0.0):
    poller = select.poll()
    poller.register(file, select.POLLIN)
    events = poller.poll(timeout_seconds * 1000)
    assert not any(mask & select.POLLNVAL for _, mask in events), "the descriptor is closed"
    return bool(events)
