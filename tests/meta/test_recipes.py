"""The recipes of CONTRIBUTING.md are complete, and what they add works on a running server."""

from __future__ import annotations

import shutil

import pytest

from tests.support.recipes import Scratch, read_recipe

pytestmark = pytest.mark.extended

COMPLETENESS = ["make", "test", "TESTS=@tests/completeness.txt"]


@pytest.fixture
def scratch(tmp_path):
    yield Scratch(tmp_path / "tree")
    shutil.rmtree(tmp_path / "tree")


@pytest.mark.parametrize("subject", ["directive", "command", "data type"])
def test_following_the_recipe_is_enough(subject, scratch):
    recipe = read_recipe(f"Adding a {subject}")
    assert COMPLETENESS in recipe.commands
    for edit in recipe.edits:
        scratch.apply(edit)
    for command in recipe.commands:
        scratch.make(command)
    scratch.pytest(f"tests/meta/recipe_trials.py::test_the_new_{subject.replace(' ', '_')}")
