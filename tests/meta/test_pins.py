"""The image and the development tools are pinned, with everything that they pull in."""

from __future__ import annotations

import re
import subprocess
from importlib import metadata

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.meta.sources import IMAGE_PINS, PROJECT, ROOT, TOOL_PINS, pins

EXTRAS = PROJECT["project"]["optional-dependencies"]


def versions(path):
    applicable = (pin for pin in pins(path) if pin.marker is None or pin.marker.evaluate())
    return {pin.name: str(pin.specifier).removeprefix("==") for pin in applicable}


def requirements(*extras):
    lines = PROJECT["project"]["dependencies"] + [one for name in extras for one in EXTRAS[name]]
    return list(map(Requirement, lines))


@pytest.mark.parametrize(
    ("path", "extras"), [(IMAGE_PINS, ("s3", "build")), (TOOL_PINS, EXTRAS)], ids=["image", "tools"]
)
def test_every_requirement_is_pinned_to_a_permitted_version(path, extras):
    pinned = versions(path)
    for wanted in requirements(*extras):
        version = pinned.get(canonicalize_name(wanted.name))
        assert version, f"{wanted} is not pinned; run make constraints"
        assert version in wanted.specifier, wanted


def test_the_tests_run_with_the_pinned_version_of_every_package_that_they_pull_in():
    pinned, waiting, seen = versions(TOOL_PINS), requirements("build", "test"), set()
    while waiting:
        wanted = waiting.pop()
        name = canonicalize_name(wanted.name)
        assert metadata.version(name) == pinned.get(name), name
        for extra in {"", *wanted.extras}:
            if (name, extra) not in seen:
                seen.add((name, extra))
                needed = map(Requirement, metadata.requires(name) or ())
                waiting += (
                    x for x in needed if not x.marker or x.marker.evaluate({"extra": extra})
                )
    assert ("pluggy", "") in seen


def test_make_installs_nothing_without_the_pins():
    stamps = [f".stamps/{name}" for name in ("test", "check", "docs", "release")]
    command = ["make", "--dry-run", "--always-make", *stamps]
    shown = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    installs = [line for line in shown.splitlines() if re.search(r"\bpip install\b", line)]
    assert len(installs) >= len(stamps)
    for line in installs:
        for tool in "PIP", "PIP_BUILD", "UV", "UV_BUILD":
            assert f"{tool}_CONSTRAINT={TOOL_PINS.relative_to(ROOT)}" in line.split()
