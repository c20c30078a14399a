"""A restart with `shards 0` keeps the shard count of the existing data directory.

0 is the default, and lets the server choose the count.
"""

from dataclasses import replace

import pytest

from router.config.sizing import default_shards
from tests.support.shardctl import as_json

pytestmark = pytest.mark.extended

SHARDS = 4 if default_shards() == 3 else 3


@pytest.mark.parametrize(
    ("extra", "resized"),
    [
        (("--save", "3600 1"), False),
        (("--appendonly", "yes"), False),
        (("--appendonly", "yes"), True),
        (("--cluster-enabled", "yes"), False),
    ],
    ids=["rdb", "aof", "aof-resized", "cluster"],
)
def test_a_restart_keeps_the_shard_count(own_server, extra: tuple[str, ...], resized: bool) -> None:
    server = own_server(shards=SHARDS - resized, extra=extra)
    if resized:
        as_json(server, "shards", "add")
    server.process.terminate()
    assert server.process.wait(30) == 0
    server.configuration = replace(server.configuration, extra=(*extra, "--shards", "0"))
    server.start()
    with server.client() as client:
        assert client.call("CONFIG", "GET", "shards").endswith(b"\n%d\r\n" % SHARDS)
