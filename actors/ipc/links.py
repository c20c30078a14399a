"""Opens the two connections between a worker and a shard: main, and bulk for large values.

Both ends use this module.
"""

from __future__ import annotations

import zmq

from actors.ipc.mailbox import DIRECT, PyzmqLink, ZmqLink
from actors.ipc.zmtp import ZmtpLink

SocketLink = ZmtpLink | ZmqLink | PyzmqLink


def open_links(
    context: zmq.Context[zmq.Socket[bytes]], path: str, *, bind: bool, io_threads: bool
) -> tuple[SocketLink, SocketLink]:
    """Open the two connections between a worker and a shard, and return (main, bulk).

    The bulk connection carries large values. `io_threads` makes the main connection use libzmq and
    its background threads, instead of our own implementation of its protocol.
    """
    threaded = ZmqLink if DIRECT else PyzmqLink
    # Both implementations speak the same protocol, so the two ends may differ in `io_threads`.
    main = threaded(context, path, bind) if io_threads else ZmtpLink(path, bind)
    # Large values always use libzmq, which sends them without copying and on its own threads, while
    # other commands run.
    return main, threaded(context, path + ".bulk", bind)
