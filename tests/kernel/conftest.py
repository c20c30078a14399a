"""The guest, which the tests of one file share."""

from __future__ import annotations

import os
import platform
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.kernel.machine import QEMU, Machine


@pytest.fixture(scope="module")
def machine() -> Iterator[Machine]:
    if (platform.freedesktop_os_release()["ID"], platform.machine()) != ("debian", "x86_64"):
        pytest.skip("the guest is built only on Debian for x86-64")
    if os.geteuid():
        pytest.skip("needs root")
    if not shutil.which(QEMU):
        pytest.skip(f"no {QEMU}")
    with tempfile.TemporaryDirectory() as folder:
        guest = Machine(Path(folder))
        yield guest
        guest.cut_power()


@pytest.fixture(params=[False, True], ids=["cache database", "plain cache"])
def is_plain(request: pytest.FixtureRequest) -> bool:
    return request.param
