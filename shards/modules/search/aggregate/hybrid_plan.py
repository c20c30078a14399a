"""Parses FT.HYBRID into a text query, a vector query, and a pipeline for their fused results."""

from __future__ import annotations

import math
import re
from itertools import chain

from protocol.errors import CommandError
from shards.modules.search.aggregate.plan import KEY, SCORE, SORTED_ROWS_DEFAULT, Plan, listed
from shards.modules.search.aggregate.steps import Arrange, Group
from shards.modules.search.expressions.literals import shown
from shards.modules.search.index.settings import SEARCH
from shards.modules.search.query import limits, nodes
from shards.modules.search.query.options import Arguments
from shards.modules.search.query.parser import parse
from shards.modules.search.schema.parser import checked_name

NEIGHBOURS_DEFAULT = 10
WINDOW_DEFAULT = 20
RRF_CONSTANT_DEFAULT = 60.0
WEIGHTS_DEFAULT = 0.3, 0.7
DIALECT_MIN = 2

YIELD = b"YIELD_SCORE_AS"
DISTANCE, VECTOR = b"__hybrid_distance", b"__hybrid_vector"
INTEGERS = (b"K", b"EF_RUNTIME", b"WINDOW", b"BATCH_SIZE")
POLICIES = {b"ADHOC": b"ADHOC_BF", b"ADHOC_BF": b"ADHOC_BF", b"BATCHES": b"BATCHES"}
PARAMETER = re.compile(rb"\$\w+")
PUNCTUATION = re.compile(rb"[^\w\x80-\xff]")


class HybridPlan(Plan):
    """A parsed FT.HYBRID command. The constructor raises CommandError.

    `query` is the text query. `steps` run after the text and vector results have been fused.
    """

    COMMAND = b"FT.HYBRID"
    IMPLICIT = (KEY, SCORE)

    def __init__(self, args: list[bytes]) -> None:
        self.text_alias: bytes | None = None
        self.vector_alias: bytes | None = None
        self.alias: bytes | None = None
        self.window = WINDOW_DEFAULT
        self.constant = RRF_CONSTANT_DEFAULT
        self.weights: tuple[float, float] | None = None
        """The weights of the text and vector scores for LINEAR; None for RRF."""
        self._search: dict[bytes, bytes] = {}
        """The vector query's options, from its KNN or RANGE clause and its FILTER clause."""
        self._filter = b"*"
        self._is_combined = False
        self._is_cut = True
        super().__init__(args)
        self.options.dialect = max(self.options.dialect, DIALECT_MIN)
        self.window = min(self.window, SEARCH.max_aggregate_results, limits.RESULTS_MAX)
        if len({KEY, *self.aliases()}) <= len(self.aliases()):
            raise CommandError(b"ERR Each YIELD_SCORE_AS needs a name of its own")
        if not (self.loads or self.loads_all):
            self.loads = {KEY: KEY} if self.alias else {KEY: KEY, SCORE: SCORE}
        last = next((s for s in reversed(self.steps) if isinstance(s, Arrange | Group)), None)
        if self._is_cut and not isinstance(last, Arrange):
            self.steps.append(Arrange(end=SORTED_ROWS_DEFAULT))
        if not self._is_cut and any(isinstance(s, Arrange) and s.keys for s in self.steps):
            raise CommandError(b"ERR NOSORT is not allowed with SORTBY")
        if any(isinstance(step, Arrange) and 0 < step.start == step.end for step in self.steps):
            raise CommandError(b"ERR The `offset` of the LIMIT must be 0 when `num` is 0")

    def aliases(self) -> list[bytes]:
        """Return the YIELD_SCORE_AS names given to the text, vector and combined scores."""
        return [name for name in (self.text_alias, self.vector_alias, self.alias) if name]

    def validate_queries(self) -> None:
        """Check that the SEARCH query and the VSIM FILTER each parse, and have no vector clause.

        Raises CommandError.
        """
        for clause, query in (b"SEARCH", self.query), (b"VSIM FILTER", self._filter):
            if _has_vectors(parse(query, self.options.params, self.options.dialect)):
                raise CommandError(b"ERR Vector expressions are not allowed in FT.HYBRID " + clause)

    def text_plan(self) -> Plan:
        """Return the plan of an FT.AGGREGATE that finds the best text matches."""
        options = self.options
        scorer = (
            b"SCORER",
            options.scorer.encode(),
            b"BM25STD_TANH_FACTOR",
            b"%d" % options.tanh_factor,
        )
        return self._subquery(
            self.query, options.params, b"@" + SCORE, b"DESC", b"ADDSCORES", *scorer
        )

    def vector_plan(self) -> Plan:
        """Return the plan of an FT.AGGREGATE that finds the nearest vectors."""
        params, vector, search = self.options.params, self._vector, dict(self._search)
        if vector.startswith(b"$") and vector[1:] in params:
            vector = params[vector[1:]]
        elif PARAMETER.fullmatch(vector):
            raise CommandError(b"No such parameter `%b`" % shown(vector[1:]))
        field = PUNCTUATION.sub(rb"\\\g<0>", self.vector_field)
        condition = b"" if self._filter.strip() == b"*" else b"(%b)" % self._filter
        if radius := search.pop(b"RADIUS", None):
            query = b"%b @%b:[VECTOR_RANGE %b $%b]" % (condition, field, radius, VECTOR)
        else:
            count = min(int(search.pop(b"K", NEIGHBOURS_DEFAULT)), self.window)
            query = b"%b=>[KNN %d @%b $%b]" % (condition or b"*", count, field, VECTOR)
        search[b"YIELD_DISTANCE_AS"] = DISTANCE
        query += b"=>{%b}" % b"; ".join(b"$%b: %b" % pair for pair in search.items())
        return self._subquery(query, params | {VECTOR: vector}, b"@" + DISTANCE, b"ASC")

    def _subquery(
        self, query: bytes, params: dict[bytes, bytes], order: bytes, direction: bytes, *more: bytes
    ) -> Plan:
        args = [b"FT.AGGREGATE", self.args[1], query, *more]
        args += b"SORTBY", b"2", order, direction, b"MAX", b"%d" % self.window
        args += b"PARAMS", b"%d" % (2 * len(params)), *chain.from_iterable(params.items())
        args += b"DIALECT", b"%d" % DIALECT_MIN, b"TIMEOUT", b"%d" % self.options.timeout_ms
        plan = Plan(args)
        plan.options.scores_tags = False  # as in Redis
        return plan

    def _take_query(self, arguments: Arguments) -> bytes:
        arguments.take(b"2")  # the optional number of queries
        if not arguments.take(b"SEARCH"):
            raise CommandError(b"ERR SEARCH keyword is required")
        arguments.option = b"SEARCH"
        query = arguments.value()
        while not arguments.take(b"VSIM"):
            if not arguments:
                raise CommandError(b"ERR VSIM argument is required")
            if (word := arguments.next_option()) == YIELD:
                self.text_alias = arguments.value()
            elif word != b"SCORER" or not self.options.take(word, arguments):
                raise CommandError(b"ERR Unknown argument `%b` in SEARCH" % shown(word))
        self._take_vector_query(arguments)
        return query

    def _take_vector_query(self, arguments: Arguments) -> None:
        arguments.option = b"VSIM"
        field, self._vector = arguments.value(), arguments.value()
        if not field.startswith(b"@"):
            raise CommandError(b"ERR Missing @ prefix for vector field name")
        self.vector_field = checked_name(field[1:], b"The field name")
        for method, required, *others in (
            (b"KNN", b"K", b"EF_RUNTIME", b"SHARD_K_RATIO"),
            (b"RANGE", b"RADIUS", b"EPSILON"),
        ):
            if arguments.take(method):
                arguments.option = method
                self._search = _pairs(listed(arguments), required, YIELD, *others)
                if required not in self._search:
                    raise CommandError(b"ERR Missing required argument " + required)
                break
        # SHARD_K_RATIO only permits a less exact result, so it is validated and then ignored.
        if not 0 < float(self._search.pop(b"SHARD_K_RATIO", 1)) <= 1:
            raise arguments.error("SHARD_K_RATIO must be above 0 and at most 1")
        if arguments.take(b"FILTER"):
            self._take_filter(arguments)
        self.vector_alias = _alias(self._search, arguments)

    def _take_filter(self, arguments: Arguments) -> None:
        arguments.option = b"FILTER"
        self._filter = arguments.value()
        if self._filter.isdigit():
            arguments.at -= 1
            words = listed(arguments)
            self._filter = words.value()
            self._search |= _pairs(words, b"POLICY", b"BATCH_SIZE")
            if (policy := self._search.pop(b"POLICY", None)) is not None:
                if policy.upper() not in POLICIES:
                    raise arguments.error("POLICY must be ADHOC or BATCHES")
                self._search[b"HYBRID_POLICY"] = POLICIES[policy.upper()]

    def _take(self, word: bytes, arguments: Arguments) -> bool:
        if word == b"COMBINE":
            self._take_combine(arguments)
        elif word == b"NOSORT":
            self._is_cut = False
        elif word in (b"PARAMS", b"TIMEOUT"):
            self.options.take(word, arguments)
        else:
            return word != b"ADDSCORES" and self._take_step(word, arguments)
        return True

    def _take_combine(self, arguments: Arguments) -> None:
        if self._is_combined:
            raise arguments.error("it is specified more than once")
        self._is_combined = True
        if (method := arguments.value().upper()) not in (b"RRF", b"LINEAR"):
            raise CommandError(b"ERR Unknown COMBINE method `%b`" % shown(method))
        arguments.option = method
        names = (b"CONSTANT",) if method == b"RRF" else (b"ALPHA", b"BETA")
        has_count = bool(arguments) and arguments.args[arguments.at].isdigit()
        given = _pairs(listed(arguments), b"WINDOW", YIELD, *names) if has_count else {}
        self.window = int(given.get(b"WINDOW", WINDOW_DEFAULT))
        self.constant = float(given.get(b"CONSTANT", RRF_CONSTANT_DEFAULT))
        if method == b"LINEAR":
            weights = [float(given[name]) for name in names if name in given]
            if len(weights) == 1:
                raise arguments.error("expected both ALPHA and BETA")
            self.weights = (weights[0], weights[1]) if weights else WEIGHTS_DEFAULT
        self.alias = _alias(given, arguments)


def _pairs(words: Arguments, *known: bytes) -> dict[bytes, bytes]:
    """Parse the rest of `words` as name-value pairs, such as `WINDOW 20`, into a dict.

    Raises CommandError for an invalid value, or for a name that is repeated or not in `known`.
    """
    clause, given = words.option, dict[bytes, bytes]()
    while words:
        if (name := words.next_option()) not in known:
            raise CommandError(b"ERR Unknown argument `%b` in %b" % (shown(name), clause))
        if name in given:
            raise CommandError(b"ERR Duplicate %b argument" % name)
        if name in (YIELD, b"POLICY"):
            is_valid = bool(words.value())
        elif name in INTEGERS:
            is_valid = words.count() > 0
        else:
            number = words.number()
            is_valid = math.isfinite(number) and (number >= 0 or name in (b"ALPHA", b"BETA"))
        if not is_valid:
            raise CommandError(b"ERR Invalid %b value" % name)
        given[name] = words.args[words.at - 1]
    return given


def _alias(given: dict[bytes, bytes], arguments: Arguments) -> bytes | None:
    """Consume and return a clause's YIELD_SCORE_AS name, or None if it has none.

    The option is either in `given`, the clause's name-value pairs, or next in `arguments`.
    """
    if not arguments.take(YIELD):
        return given.pop(YIELD, None)
    if YIELD in given:
        raise CommandError(b"ERR Duplicate %b argument" % YIELD)
    return arguments.value()


def _has_vectors(root: nodes.Node) -> bool:
    return any(
        _has_vectors(leaf.child)
        if isinstance(leaf, nodes.Negation)
        else isinstance(leaf, nodes.Similarity)
        for leaf in nodes.leaves(root)
    )
