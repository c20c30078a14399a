"""Generate the stub by which mypy checks the name and value of each directive that code reads."""

from pathlib import Path
from typing import Final

from router.config import DIRECTIVES
from router.config.kinds import Choice, CountOrAuto, Kind

PATH: Final = Path(__file__).parents[2] / "protocol" / "settings" / "typed.pyi"

TEMPLATE: Final = '''\
"""The names and value types of the directives. `make reference` generates this from their table.

There is no such module at run time, where values are in plain dicts. Import it under TYPE_CHECKING.
"""

# ruff: noqa: E501
# fmt: off

from typing import Literal, TypedDict

from protocol.settings.process_state import ProcessState

_Directives = TypedDict("_Directives", {{
{values}
}}, total=False)

class ConfigValues(_Directives, ProcessState):
    """The values of all directives, or of those that change."""

type DirectiveName = Literal[
{names}
]
'''


def text() -> str:
    """Return the contents of the stub."""
    return TEMPLATE.format(
        values="\n".join(f'    "{one.name}": {_value_type(one.kind)},' for one in DIRECTIVES),
        names="\n".join(f'    "{one.name}",' for one in DIRECTIVES),
    )


def _value_type(kind: Kind) -> str:
    if isinstance(kind, Choice):
        values = {kind.parse([word], None) for word in (*kind.words, *kind.own)}
        return f"Literal[{', '.join(f'"{value}"' for value in sorted(values))}]"
    if isinstance(kind, CountOrAuto):
        return "int"  # "auto" is replaced by a count before it takes effect
    return str(kind.parse.__annotations__["return"])
