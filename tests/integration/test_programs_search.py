"""The unmodified PyPI libraries that examples/search uses, on three shards.

They are installed separately from the test dependencies, because redis-om requires hiredis, which
would replace redis-py's parser in every other test.
"""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.installing import INSTALL_SECONDS, install_packages
from tests.support.servers import ROOT, Configuration, ServerPool

pytestmark = pytest.mark.extended

SOURCE = ROOT / "examples/search"
END_SECONDS = 120
EXPECTED = {
    "vector_search": """\
nearest: light waterproof hiking jacket
nearest shoes: waterproof hiking boots
so what is the capital of France: Paris
how tall is Everest: ask the model
""",
    "agent_checkpoints": """\
paused: ['received', 'drafted']
resumed: ['received', 'drafted', 'sent']
checkpoints: 4
after deleting: 0
""",
    "document_retrieval": """\
in billing: change your card on the billing page
human: which page has the password reset
ai: reset your password on the login page
""",
    "object_mapping": """\
over 30: Ada Bob
programmers: Cy Ada
in London: Cy Ada Bob
keys: Ada Bob Cy
deleted: 3
""",
}


@pytest.fixture(scope="module")
def packages() -> Path:
    """Install the packages of requirements.txt under build/ once, and return their directory."""
    requirements = SOURCE / "requirements.txt"
    digest = hashlib.sha1(requirements.read_bytes() + sys.version.encode()).hexdigest()
    place = ROOT / "build" / f"search-libraries-{digest[:12]}"
    done = place / "installed"
    if not done.exists():
        install_packages(sys.executable, "--target", place, "-r", requirements)
        done.touch()
    return place


def test_every_example_is_run() -> None:
    assert {path.stem for path in SOURCE.glob("*.py")} == EXPECTED.keys()
    page = (SOURCE.parent / "README.md").read_text()
    assert all(f"(search/{name}.py)" in page for name in EXPECTED)


@pytest.mark.timeout(INSTALL_SECONDS + END_SECONDS)
@pytest.mark.parametrize("name", EXPECTED)
def test_a_library_runs_unmodified(name: str, packages: Path, server_pool: ServerPool) -> None:
    server = server_pool.get(Configuration(shards=3, workers=2))
    url = f"redis://127.0.0.1:{server.port}"
    done = subprocess.run(
        [sys.executable, "-S", SOURCE / f"{name}.py"],
        env={"PYTHONPATH": str(packages), "REDIS_URL": url, "REDIS_OM_URL": url}
        | {name: os.environ[name] for name in ("PATH", "LD_LIBRARY_PATH") if name in os.environ},
        capture_output=True,
        text=True,
        timeout=END_SECONDS,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout == EXPECTED[name]
