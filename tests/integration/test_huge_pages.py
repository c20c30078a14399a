"""`disable-thp` turns transparent huge pages off in every process of the server."""

import re
from pathlib import Path

import pytest


def has_huge_pages(pid):
    return bool(re.search(r"THP_enabled:\s*1", Path(f"/proc/{pid}/status").read_text()))


@pytest.mark.parametrize("value", ["yes", "no"])
def test_the_directive_reaches_every_process(own_server, value):
    server = own_server(shards=1, workers=1, extra=("--disable-thp", value))
    parent = re.search(r"PPid:\s*(\d+)", Path(f"/proc/{server.pid}/status").read_text())[1]
    assert set(map(has_huge_pages, server.pids())) == {value == "no" and has_huge_pages(parent)}
