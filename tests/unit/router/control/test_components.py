"""Checks the parameter names and types of the functions that are called through `inject`.

`inject` passes the router's components as arguments by matching parameter names at run time, so
mypy cannot check these calls.
"""

import inspect
from types import SimpleNamespace

import pytest

from protocol.commands import Place
from router.control.commands.memory import memory_fields
from router.control.commands.sharing import routed_to_group
from router.control.components import Components, inject
from router.control.info.rendering import SECTIONS
from router.table import full_table


def mismatches(functions, **given):
    types = {**Components.__annotations__, "components": "Components", **given}
    return [
        f"{function.__name__}({one})"
        for function in functions
        for one in inspect.signature(function).parameters.values()
        if one.kind is not one.POSITIONAL_OR_KEYWORD
        or one.name not in types
        or getattr(one.annotation, "__name__", one.annotation)
        not in (types[one.name], f"{types[one.name]} | None")
    ]


def test_admin_commands_ask_for_components_that_exist():
    handlers = {one.handler for one in routed_to_group(full_table()) if one.place is Place.ADMIN}
    assert handlers
    assert not mismatches(handlers, call="Call")


def test_info_sections_ask_for_components_that_exist():
    assert not mismatches(SECTIONS.values(), figures="Figures")


def test_other_injected_callables_ask_for_components_that_exist():
    assert not mismatches([memory_fields])


def test_arguments_are_found_by_name():
    parts = SimpleNamespace(saver=1, call=2)
    found = inject(lambda saver, call, components: (saver, call, components), parts, call=3)
    assert found == (1, 3, parts)
    with pytest.raises(AttributeError):
        inject(lambda missing: None, parts)
