"""A pytest plugin that fails a state machine whose seeded run leaves part of it unexecuted.

A rule can be called in every example and still test nothing, as when it loops over a list that is
always empty. So every statement of the machine's methods must run, except those that raise.
"""

from __future__ import annotations

import ast
import contextlib
import sys
from collections.abc import Generator, Iterator
from types import CodeType
from unittest.mock import patch

import pytest
from hypothesis.internal.conjecture import providers
from hypothesis.internal.constants_ast import Constants
from hypothesis.stateful import RuleBasedStateMachine

TOOL = 4  # a sys.monitoring ID that neither debuggers, coverage.py nor Hypothesis use
WITHOUT_CODE = (ast.Pass, ast.Nonlocal, ast.Global)
MISSED = pytest.StashKey[list[str]]()


@contextlib.contextmanager
def traced(path: str) -> Iterator[set[int]]:
    """Yield a set that collects the numbers of the lines that run in a source file."""
    lines: set[int] = set()

    def note(code: CodeType, line: int) -> object:
        if code.co_filename == path:
            lines.add(line)
        return sys.monitoring.DISABLE  # each line costs one call

    sys.monitoring.use_tool_id(TOOL, __name__)
    sys.monitoring.register_callback(TOOL, sys.monitoring.events.LINE, note)
    sys.monitoring.restart_events()
    sys.monitoring.set_events(TOOL, sys.monitoring.events.LINE)
    try:
        yield lines
    finally:
        sys.monitoring.free_tool_id(TOOL)


def unexecuted(machine: type, source: str, lines: set[int]) -> Iterator[str]:
    """Describe each statement in the machine's methods of which none of the `lines` is a part."""
    (definition,) = (
        node
        for node in ast.parse(source).body
        if isinstance(node, ast.ClassDef) and node.name == machine.__name__
    )
    for method in definition.body:
        if not isinstance(method, ast.FunctionDef):
            continue
        for node in (node for top in method.body for node in ast.walk(top)):
            if not isinstance(node, ast.stmt) or isinstance(node, (ast.Raise, *WITHOUT_CODE)):
                continue
            is_docstring = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
            if not is_docstring and lines.isdisjoint(range(node.lineno, node.end_lineno + 1)):
                text = source.splitlines()[node.lineno - 1].strip()
                yield f"line {node.lineno}, in {method.name}: {text}"


def seeded_machine(item: pytest.Item) -> type | None:
    """Return the state machine that a test runs, unless it draws new examples on every run."""
    case = getattr(item, "cls", None)
    if case is None:
        return None
    for value in vars(item.module).values():
        is_machine = isinstance(value, type) and issubclass(value, RuleBasedStateMachine)
        if is_machine and value.TestCase is case and case.settings.derandomize:
            return value
    return None


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if call.when == "call" and report.passed and (missed := item.stash.get(MISSED, [])):
        report.outcome = "failed"
        report.longrepr = "\n".join(
            ["The seeded examples never run these statements. Make them likelier:", *missed]
        )
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    if (machine := seeded_machine(item)) is None:
        return (yield)
    # Hypothesis also draws the literals of the modules that a test imports. The examples would then
    # change with every edit to the product.
    no_literals = patch.object(providers, "_get_imported_constants", return_value=Constants())
    with traced(str(item.path)) as lines, no_literals:
        yield
    item.stash[MISSED] = list(unexecuted(machine, item.path.read_text(), lines))
