"""Parses the arguments of FT.AGGREGATE. This needs no schema, so workers can parse them too."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, ClassVar, NamedTuple

from protocol.errors import CommandError
from shards.modules.search.aggregate.reducers import parse_reducer
from shards.modules.search.aggregate.steps import Apply, Arrange, Filter, Group, Step
from shards.modules.search.aggregate.table import ALL_FIELDS, Name
from shards.modules.search.expressions.literals import shown
from shards.modules.search.expressions.parser import Expression
from shards.modules.search.index.settings import SEARCH
from shards.modules.search.query import limits
from shards.modules.search.query.content import ARRAY_DIALECT
from shards.modules.search.query.options import Arguments, QueryOptions

if TYPE_CHECKING:
    from shards.modules.search.schema.definition import Definition

EARLY_LIMIT_MAX = 1000  # the steps after a LIMIT run in the worker, rather than on all shards
STEPS_MAX = 128
PROPERTIES_MAX = 64
"""The limit on properties per SORTBY or GROUPBY, and on reducers per GROUPBY."""
SORTED_ROWS_DEFAULT = 10
CURSOR_COUNT_DEFAULT = 1000

KEY, SCORE = b"__key", b"__score"
NORMALIZING_SCORERS = ("BM25STD.NORM", "BM25STD.TANH")
"""Scorers whose normalization can round different raw scores to the same value."""
UNSUPPORTED = (b"WITHSCHEMA", b"FORMAT", b"EXPANDER", b"PAYLOAD", b"EXPLAINSCORE", b"WITHSCORES")


@dataclass
class CursorOptions:
    """The arguments of WITHCURSOR."""

    count: int = CURSOR_COUNT_DEFAULT
    idle_ms: int = field(default_factory=lambda: SEARCH.cursor_max_idle)


class Layout(NamedTuple):
    """The columns that an FT.AGGREGATE loads and returns, given the index's schema."""

    sources: list[Name]
    """The columns that are loaded from documents, and so can be fetched later by key."""
    outputs: dict[Name, Name]
    """Maps each property in the reply to the column that holds its values."""


class Plan:
    """A parsed FT.AGGREGATE command. The constructor raises CommandError."""

    COMMAND: ClassVar[bytes] = b"FT.AGGREGATE"
    IMPLICIT: ClassVar[tuple[bytes, ...]] = (KEY,)
    """The properties outside the schema that need no LOAD."""
    bytes_max: int | None = None
    """If set, lowers the memory limit for this query's rows on a shard from RESULT_BYTES_MAX."""

    def __init__(self, args: list[bytes]) -> None:
        self.args = args
        self.options = QueryOptions()
        self.loads: dict[bytes, bytes] = {}
        """Maps each property in LOAD to its source: an attribute, a hash field or a JSON path."""
        self.loads_all = False
        self.adds_scores = False
        self.cursor: CursorOptions | None = None
        self.steps: list[Step] = []
        self._expressions: list[tuple[int, bytes, bytes | None]] = []
        self._expression_bytes = 0
        arguments = Arguments(args, 2)
        self.query = self._take_query(arguments)
        while arguments:
            word = arguments.next_option()
            if word in UNSUPPORTED:
                raise CommandError(b"ERR the %b option %b is not supported" % (self.COMMAND, word))
            if not self._take(word, arguments):
                raise CommandError(b"ERR Unknown argument `%b`" % shown(args[arguments.at - 1]))
            if len(self.steps) > STEPS_MAX:
                raise limits.exceeded("steps", STEPS_MAX)
        # Compile the expressions last, because PARAMS may come after them.
        for at, source, name in self._expressions:
            expression = Expression(source, self.options.params)
            self.steps[at] = Filter(expression) if name is None else Apply(expression, name)
        self._limit_sorts()
        self._limit_early()

    def resolve(self, yielded: Iterable[bytes], definition: Definition) -> Layout:
        """Return the columns that the pipeline loads from documents, and those that it returns.

        `yielded` names the properties that the query itself produces, such as vector distances.
        Raises CommandError for an unknown property.
        """
        columns = dict.fromkeys([*yielded, *[SCORE] * self.adds_scores])
        loaded = [name for name in self.loads if name not in columns]
        columns.update(dict.fromkeys(loaded))
        is_grouped = False
        for step in self.steps:
            for name in step.inputs():
                if name in columns:
                    continue
                can_load = self.loads_all or name in self.IMPLICIT or definition.field(name)
                if is_grouped or not can_load:
                    where = b"pipeline" if is_grouped else b"schema"
                    raise CommandError(
                        b"ERR Property `%b` not loaded nor in %b" % (shown(name), where)
                    )
                loaded.append(name)
                columns[name] = None
            if isinstance(step, Apply):
                columns[step.name] = None
            elif isinstance(step, Group):
                columns, is_grouped = dict.fromkeys([*step.keys, *step.reducers]), True
        layout = Layout([*loaded], {name: name for name in columns})
        if is_grouped:
            return layout
        if definition.on_json and self.options.dialect >= ARRAY_DIALECT:
            computed = {step.name for step in self.steps if isinstance(step, Apply)}
            for name in loaded:
                if name not in computed and self.loads.get(name, name) not in self.IMPLICIT:
                    layout.sources.append((name,))
                    layout.outputs[name] = (name,)
        if self.loads_all:
            layout.sources.append(ALL_FIELDS)
            layout.outputs[ALL_FIELDS] = ALL_FIELDS
        return layout

    def needed(self, steps_done: int, outputs: Iterable[Name]) -> set[Name]:
        """Return the names of the columns still needed after the first `steps_done` steps.

        These are the inputs of the remaining steps, plus the columns of the reply, `outputs`.
        Nothing after a GROUPBY counts, because GROUPBY replaces all columns.
        """
        names: set[Name] = set()
        for step in self.steps[steps_done:]:
            names.update(step.inputs())
            if isinstance(step, Group):
                return names
        return names.union(outputs)

    def may_be_partial(self) -> bool:
        """Whether a timeout gives partial results and a warning instead of an error.

        Always False for a query with a cursor, because the cursor would skip rows.
        """
        return SEARCH.on_timeout != "FAIL" and self.cursor is None and self.COMMAND == Plan.COMMAND

    def best_scores(self) -> int | None:
        """Return N if the pipeline starts by keeping only the N highest-scoring rows.

        A shard can then skip the documents whose scores are too low. Return None for any other
        pipeline, or if the query's SCORER normalizes the scores.
        """
        step = next(iter(self.steps), None)
        if not isinstance(step, Arrange) or step.keys != [(SCORE, True)]:
            return None
        # Shards compare raw scores, but normalization can turn different raw scores into a tie.
        return None if self.options.scorer in NORMALIZING_SCORERS else step.end

    def _take_query(self, arguments: Arguments) -> bytes:
        return arguments.value()

    def _take(self, word: bytes, arguments: Arguments) -> bool:
        return self._take_step(word, arguments) or self.options.take(word, arguments)

    def _take_step(self, word: bytes, arguments: Arguments) -> bool:
        match word:
            case b"LOAD":
                self._take_load(arguments)
            case b"APPLY":
                source = arguments.value()
                self._add_expression(source, arguments.value() if arguments.take(b"AS") else source)
            case b"FILTER":
                self._add_expression(arguments.value(), None)
            case b"GROUPBY":
                self._take_group(arguments)
            case b"SORTBY":
                self._take_sort(arguments)
            case b"LIMIT":
                self._take_limit(arguments)
            case b"ADDSCORES":
                self.adds_scores = True
            case b"WITHCURSOR":
                self._take_cursor(arguments)
            case b"WITHCOUNT" | b"WITHOUTCOUNT":
                pass  # WITHOUTCOUNT only permits an inexact total, and ours is always exact
            case _:
                return False
        return True

    def _add_expression(self, source: bytes, name: bytes | None) -> None:
        self._expression_bytes += len(source)
        if self._expression_bytes > limits.QUERY_BYTES_MAX:
            raise limits.exceeded("bytes of expressions", limits.QUERY_BYTES_MAX)
        self._expressions.append((len(self.steps), source, name))
        placeholder = Expression(b"1", {})
        self.steps.append(Filter(placeholder) if name is None else Apply(placeholder, name))

    def _take_load(self, arguments: Arguments) -> None:
        if any(isinstance(step, Group) for step in self.steps):
            raise arguments.error("it cannot follow GROUPBY")
        if arguments.take(b"*"):
            self.loads_all = True
            return
        names = listed(arguments)
        while names:
            source = names.value().removeprefix(b"@")
            self.loads[names.value() if names.take(b"AS") else source] = source
            if len(self.loads) > limits.RETURNED_FIELDS_MAX:
                raise limits.exceeded("loaded fields", limits.RETURNED_FIELDS_MAX)

    def _take_group(self, arguments: Arguments) -> None:
        names = arguments.values()
        if not all(name.startswith(b"@") for name in names):
            raise arguments.error("a property must start with @")
        if len(names) > PROPERTIES_MAX:
            raise limits.exceeded("properties in GROUPBY", PROPERTIES_MAX)
        group = Group([name[1:] for name in names])
        while arguments.take(b"REDUCE"):
            arguments.option = b"REDUCE"
            function, values = arguments.value(), arguments.values()
            reducer = parse_reducer(function.upper(), values)
            generated = function + b",".join(value.lstrip(b"@") for value in values)
            is_named = arguments.take(b"AS")
            name = arguments.value() if is_named else b"__generated_alias" + generated.lower()
            if name in group.reducers or name in group.keys:
                raise CommandError(b"ERR Property `%b` specified more than once" % shown(name))
            group.reducers[name] = reducer
            if len(group.reducers) > PROPERTIES_MAX:
                raise limits.exceeded("reducers in GROUPBY", PROPERTIES_MAX)
        self.steps.append(group)

    def _take_sort(self, arguments: Arguments) -> None:
        names, keys = listed(arguments), []
        while names:
            name = names.value()
            if not name.startswith(b"@"):
                raise arguments.error(f"expected a property, ASC or DESC: {shown(name).decode()}")
            keys.append((name[1:], not names.take(b"ASC") and names.take(b"DESC")))
            if len(keys) > PROPERTIES_MAX:
                raise limits.exceeded("properties in SORTBY", PROPERTIES_MAX)
        # As in RediSearch, a LIMIT just before a SORTBY applies to the sorted rows.
        step = self.steps[-1] if self.steps else None
        if not isinstance(step, Arrange) or step.keys:
            self.steps.append(step := Arrange())
        step.keys = keys
        if arguments.take(b"MAX") and (count := arguments.count()):
            self._cut(step, count)

    def _take_limit(self, arguments: Arguments) -> None:
        # LIMIT replaces the preceding MAX or LIMIT, even across APPLY steps, which keep every row.
        step = next((step for step in reversed(self.steps) if not isinstance(step, Apply)), None)
        if not isinstance(step, Arrange):
            self.steps.append(step := Arrange())
        step.start = arguments.count()
        self._cut(step, arguments.count())

    @staticmethod
    def _cut(step: Arrange, count: int) -> None:
        limits.check_page(step.start, count, SEARCH.max_aggregate_results)
        step.end = step.start + count

    def _take_cursor(self, arguments: Arguments) -> None:
        self.cursor = CursorOptions()
        while True:
            if arguments.take(b"COUNT"):
                self.cursor.count = arguments.count() or CURSOR_COUNT_DEFAULT
            elif arguments.take(b"MAXIDLE"):
                idle_ms = arguments.count() or SEARCH.cursor_max_idle
                self.cursor.idle_ms = min(idle_ms, SEARCH.cursor_max_idle)
            else:
                return

    def _limit_sorts(self) -> None:
        """Cap a final SORTBY at SORTED_ROWS_DEFAULT rows if it has no MAX or LIMIT.

        RediSearch does the same.
        """
        for step in reversed(self.steps):
            if isinstance(step, Arrange) and step.end is None:
                step.end = SORTED_ROWS_DEFAULT
            if isinstance(step, Arrange | Group):
                return

    def _limit_early(self) -> None:
        """Move a LIMIT before the APPLY steps that start the pipeline, which keep every row."""
        for at, step in enumerate(self.steps):
            rows = step.end if isinstance(step, Arrange) and not step.keys else None
            if rows and rows <= EARLY_LIMIT_MAX:
                self.steps.insert(0, self.steps.pop(at))
            if not isinstance(step, Apply):
                return


def listed(arguments: Arguments) -> Arguments:
    """Consume a count and that many arguments, and return those arguments for further parsing."""
    names = Arguments(arguments.values(), 0)
    names.option = arguments.option
    return names
