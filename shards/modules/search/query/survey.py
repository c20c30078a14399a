"""Decides in the worker whether an FT.SEARCH should collect the corpus statistics first.

Without them, a shard returns every match that could rank highest. The more terms a query has, the
more of those there are: tens for one term, but thousands for a union of ten.
"""

from __future__ import annotations

import re

from protocol.errors import CommandError
from shards.modules.search.query import nodes
from shards.modules.search.query.options import SearchOptions
from shards.modules.search.query.parser import parse

SURVEYED_TERMS_MIN = 4
ALTERNATIVES = re.compile(rb"[|~]|[^\s(:]\*|\*[^\s)=]|w'")
"""Rules out most queries without parsing them."""


def needs_survey(args: list[bytes]) -> bool:
    """Whether the results are ranked by many terms, of which a match may lack some."""
    query = args[2]
    if not ALTERNATIVES.search(query):
        return False
    try:
        options = SearchOptions.parse(args)
        if options.sort_by is not None or not options.count:
            return False
        return scored_terms(parse(query, options.params, options.dialect)) >= SURVEYED_TERMS_MIN
    except CommandError:  # the shards report it
        return False


def scored_terms(node: nodes.Node) -> int:
    """How many terms decide the candidates. A pattern counts as many, a KNN filter as none."""
    texts: list[object] = []
    for leaf in nodes.leaves(node):
        if isinstance(leaf, nodes.Tags):
            texts += leaf.tags
        elif isinstance(leaf, nodes.Term):
            texts.append(leaf.text)
    return sum(SURVEYED_TERMS_MIN if isinstance(text, nodes.Pattern) else 1 for text in texts)
