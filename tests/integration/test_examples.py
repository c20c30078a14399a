"""Each program in examples/ prints the expected output, with shardis and with redis-server."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from tests.support.servers import ROOT, Oracle, Shardis

pytestmark = pytest.mark.extended

SECONDS_MAX = 60
EXPECTED = {
    "cache_aside": """\
from the database
{'name': 'Ada', 'city': 'London'}
from the cache
{'name': 'Ada', 'city': 'London'}
from the database
{'name': 'Ada', 'city': 'Paris'}
""",
    "distributed_lock": "10 left\n",
    "fan_out": """\
2 have heard of the rain
1 has heard of the match
weather news:weather: rain
everything news:weather: rain
everything news:sports: 2:1
""",
    "leaderboard": """\
the best: ada 310 cy 250 bob 220
around bob: 2. cy 250 3. bob 220 4. eve 200
above 200: 3
""",
    "rate_limiter": """\
ada may go on
ada may go on
ada may go on
ada has to wait
bob may go on
""",
    "session_store": """\
phone {'user': 'ada', 'pages': '1'}
laptop {'user': 'ada', 'pages': '0'}
phone {}
""",
    "stream_consumers": """\
bob bills 20
bob bills 30
bob bills 10
0 left
""",
    "work_queue": """\
worker tries again
worker does send mail
worker does resize image
worker does make report
""",
}


def printed(name: str, port: int) -> str:
    done = subprocess.run(
        [sys.executable, ROOT / "examples" / f"{name}.py"],
        env={**os.environ, "REDIS_URL": f"redis://127.0.0.1:{port}"},
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_every_example_is_run() -> None:
    files = {path.stem for path in (ROOT / "examples").glob("*.py")}
    assert files == EXPECTED.keys()
    page = (ROOT / "examples" / "README.md").read_text()
    assert all(f"[{name}.py]({name}.py)" in page for name in files)


@pytest.mark.parametrize("name", EXPECTED)
def test_an_example_does_what_it_says(name: str, shardis: Shardis, oracle: Oracle) -> None:
    assert printed(name, shardis.port) == EXPECTED[name]
    assert printed(name, oracle.port) == EXPECTED[name]
