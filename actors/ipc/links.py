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
    """Open two connections at the IPC endpoint `path`, and return them as (main, bulk).

    The main connection uses libzmq if `io_threads` is true, and our own implementation otherwise.
    Both have the same wire format, so the two ends may differ in `io_threads`.

    The bulk connection is for large values. It always uses libzmq, which transfers buffers without
    copying, and writes them on its own threads while other commands run.
    """
    threaded = ZmqLink if DIRECT else PyzmqLink
    main = threaded(context, path, bind) if io_threads else ZmtpLink(path, bind)
    return main, threaded(context, path + ".bulk", bind)
