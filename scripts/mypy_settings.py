"""A mypy plugin that checks the reads of directives that a TypedDict alone leaves unchecked.

mypy accepts any key in a TypedDict's `get` and `in`, and cannot derive the type of `config[name]`
from one. With this plugin, `values.get("maxmemroy")` is an error, and `config["port"]` is an int.
"""

from collections.abc import Callable, Collection
from functools import partial
from typing import Final

from mypy.errorcodes import TYPEDDICT_ITEM
from mypy.plugin import MethodContext, Plugin
from mypy.plugins.default import DefaultPlugin
from mypy.typeops import try_getting_str_literals, try_getting_str_literals_from_type
from mypy.types import Instance, Type, TypedDictType, get_proper_type

VALUES: Final = "protocol.settings.typed.ConfigValues"
CONFIG: Final = "router.config.values.Config"
UNCHECKED: Final = (
    "typing.Mapping.get",
    "typing.Mapping.__contains__",
    "builtins.set.__contains__",
)

type Hook = Callable[[MethodContext], Type]


class SettingsPlugin(Plugin):
    def get_method_hook(self, fullname: str) -> Hook | None:
        if fullname in UNCHECKED:
            return partial(_check_name, DefaultPlugin(self.options).get_method_hook(fullname))
        # The name is that of the object's class, which may be a subclass of Config.
        return _type_of_value if fullname.endswith("Config.__getitem__") else None


def _names(call: MethodContext) -> list[str]:
    """Return the literal strings that the first argument can be."""
    if not (call.args and call.args[0]):
        return []
    return try_getting_str_literals(call.args[0][0], call.arg_types[0][0]) or []


def _possible_names(container: Type) -> Collection[str]:
    """Return what ConfigValues or a set of literal names can hold, and nothing for other types."""
    container = get_proper_type(container)
    if isinstance(container, TypedDictType) and container.fallback.type.fullname == VALUES:
        return container.items
    if isinstance(container, Instance) and container.type.fullname == "builtins.set":
        return try_getting_str_literals_from_type(container.args[0]) or ()
    return ()


def _check_name(usual: Hook | None, call: MethodContext) -> Type:
    if known := _possible_names(call.type):
        for name in _names(call):
            if name not in known:
                _report(call, f'Unknown name "{name}"')
    return usual(call) if usual else call.default_return_type


def _report(call: MethodContext, message: str) -> None:
    """Bypass the filters by which mypy drops the errors of `__contains__`, to try `__iter__`."""
    errors = call.api.msg.errors
    filters, errors._watchers = errors._watchers, []
    call.api.fail(message, call.context, code=TYPEDDICT_ITEM)
    errors._watchers = filters


def _type_of_value(call: MethodContext) -> Type:
    config, names = call.type, _names(call)
    if isinstance(config, Instance) and config.type.has_base(CONFIG) and len(names) == 1:
        values = get_proper_type(config.type["values"].type)
        assert isinstance(values, TypedDictType)
        return values.items.get(names[0], call.default_return_type)
    return call.default_return_type


def plugin(version: str) -> type[Plugin]:
    return SettingsPlugin
