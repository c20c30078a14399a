"""Measures a query's cost, and reports it in the format of FT.PROFILE.

Unlike Redis, this engine has no iterators to instrument, so it measures each clause by evaluating
it once more, by itself.
"""

from __future__ import annotations

from time import perf_counter
from typing import TYPE_CHECKING, Any, Final

from shards.modules.search.query import nodes
from shards.modules.search.query.cache import syntax_tree
from shards.modules.search.query.evaluate import Evaluator
from shards.modules.search.query.explain import range_text, term_text
from shards.modules.search.query.run import Matches

if TYPE_CHECKING:
    from shards.modules.search.index.access import View
    from shards.modules.search.query.options import QueryOptions

ITERATOR_TYPES: Final[dict[type[nodes.Node], str]] = {
    nodes.Everything: "WILDCARD",
    nodes.Term: "TEXT",
    nodes.Intersection: "INTERSECT",
    nodes.Union: "UNION",
    nodes.Negation: "NOT",
    nodes.Optional: "OPTIONAL",
    nodes.Tags: "TAG",
    nodes.Range: "NUMERIC",
    nodes.Radius: "GEO",
    nodes.Missing: "MISSING",
    nodes.VectorRange: "METRIC - VECTOR DISTANCE",
    nodes.Nearest: "VECTOR",
}


def shard_profile(
    view: View, query: bytes, options: QueryOptions, seconds: float, is_limited: bool
) -> dict[str, Any]:
    """Return this shard's FT.PROFILE entry for a query that took `seconds`. Raises CommandError.

    Times in the entry are in ms. With `is_limited` (the LIMITED option), a union shows only the
    number of its children.
    """
    started = perf_counter()
    tree = syntax_tree(query, options)
    parsed = perf_counter()
    found = Matches(view, query, options)
    matching = min(perf_counter() - parsed, seconds)

    def iterator(node: nodes.Node) -> dict[str, Any]:
        count, took = len(found.ids), matching
        if node is not tree:
            began = perf_counter()
            count = Evaluator(view.index, options, found.deadline).count(node, view.visible)
            took = perf_counter() - began
        described: dict[str, Any] = {"Type": ITERATOR_TYPES[type(node)], **_term(node)}
        described |= {"Time": took * 1000, "Number of reading operations": count}
        match node:
            case nodes.Union(children=children) if is_limited:
                summary = f"The number of iterators in the union is {len(children)}"
                described["Child iterators"] = summary
            case nodes.Union(children=children) | nodes.Intersection(children=children):
                described["Child iterators"] = [*map(iterator, children)]
            case (
                nodes.Negation(child=child)
                | nodes.Optional(child=child)
                | nodes.Nearest(filter=child)
            ):
                described["Child iterator"] = iterator(child)
        return described

    return {
        "Total profile time": seconds * 1000,
        "Parsing time": (parsed - started) * 1000,
        "Warning": ["None"],
        "Iterators profile": iterator(tree),
        "Result processors profile": [
            {"Type": name, "Time": took * 1000, "Results processed": len(found.ids)}
            for name, took in (("Index", matching), ("Pipeline", seconds - matching))
        ],
    }


def _term(node: nodes.Node) -> dict[str, bytes]:
    match node:
        case nodes.Term():
            return {"Term": term_text(node.text)}
        case nodes.Tags():
            return {"Term": b"|".join(map(term_text, node.tags))}
        case nodes.Range():
            return {"Term": range_text(node)}
    return {}
