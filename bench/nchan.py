"""Publishes messages through nginx's Nchan module, whose scripts build their keys from ARGV."""

from __future__ import annotations

import random
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import Final

from bench.macro.servers import START_SECONDS_MAX, Server, ServerFailed, free_port

PUBLISHERS: Final = 8
CHANNELS: Final = 1000
CONFIG: Final = """
load_module {module};
daemon off;
pid nginx.pid;
events {{}}
http {{
    access_log off;
    keepalive_requests 1000000;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .;
    uwsgi_temp_path .; scgi_temp_path .;
    upstream store {{ nchan_redis_server redis://127.0.0.1:{redis_port}; }}
    server {{
        listen 127.0.0.1:{port};
        location / {{ nchan_publisher; nchan_channel_id $arg_id; nchan_redis_pass store; }}
    }}
}}
"""


@contextmanager
def publishing(nginx: Path, module: Path, server: Server) -> Iterator[Callable[[float], float]]:
    """Run nginx with `server` as its store. Yield a function that publishes for some seconds."""
    port = free_port()
    with tempfile.TemporaryDirectory() as folder:
        config = Path(folder, "nginx.conf")
        config.write_text(CONFIG.format(module=module, port=port, redis_port=server.port))
        command = [str(nginx), "-p", folder, "-c", str(config), "-e", "error.log"]
        with subprocess.Popen(command) as child:
            try:
                _await_store(port)
                yield partial(_drive, port)
            finally:
                child.terminate()


def _await_store(port: int) -> None:
    deadline = time.monotonic() + START_SECONDS_MAX
    while time.monotonic() < deadline:
        with suppress(OSError, ServerFailed):
            _publish(port, time.monotonic() + 0.01)
            return
        time.sleep(0.1)
    raise ServerFailed("Nchan did not connect")


def _drive(port: int, seconds: float) -> float:
    with ThreadPoolExecutor(PUBLISHERS) as pool:
        return sum(pool.map(partial(_publish, port), [time.monotonic() + seconds] * PUBLISHERS))


def _publish(port: int, deadline: float) -> int:
    count = 0
    with closing(HTTPConnection("127.0.0.1", port, timeout=START_SECONDS_MAX)) as connection:
        while not count or time.monotonic() < deadline:
            connection.request("POST", f"/?id={random.randrange(CHANNELS)}", b"hello")
            response = connection.getresponse()
            response.read()
            if response.status not in (HTTPStatus.CREATED, HTTPStatus.ACCEPTED):
                raise ServerFailed(f"Nchan answered {response.status}")
            count += 1
    return count
