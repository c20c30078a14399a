"""Wait for a descriptor with poll().

select() fails for descriptors from 1,024 up, which uncollected sockets and files can cause.
"""

import select


def is_readable(file, timeout_seconds=0.0):
    poller = select.poll()
    poller.register(file, select.POLLIN)
    events = poller.poll(timeout_seconds * 1000)
    assert not any(mask & select.POLLNVAL for _, mask in events), "the descriptor is closed"
    return bool(events)
