"""Decides whether extra round trips to the shards would make an FT.SEARCH cheaper.

Normally, the I/O worker sends the query to all shards once, and merges their matches. Two optional
round trips can reduce what the shards return:

- Before ranking, a *survey* collects term statistics from all shards. Without them, a shard cannot
  compute final scores, and must return every match that might rank high enough. That is tens of
  matches for a one-term query, but thousands for a union of ten terms. With SORTBY, the survey
  collects the top matches' sort values instead.
- After ranking, a last round trip loads only the documents of the requested page. Without it, a
  query with a large offset also loads the documents of all earlier pages.
"""

from __future__ import annotations

import re

from protocol.errors import CommandError
from shards.modules.search.query import nodes
from shards.modules.search.query.cache import search_options, syntax_tree
from shards.modules.search.query.limits import QUERY_BYTES_MAX

SURVEYED_OFFSET_MIN = 100
SURVEYED_TERMS_MIN = 4
ALTERNATIVES = re.compile(rb"[|~]|[^\s(:]\*|\*[^\s)=]|w'")
"""Finds a union, an optional clause or a pattern. This rules out most queries without parsing."""


def loads_late(args: list[bytes]) -> bool:
    """Whether an FT.SEARCH should rank first, and then load only the requested page's documents.

    That pays off with a large offset, HIGHLIGHT or SUMMARIZE.
    """
    try:
        options = search_options(args)
    except CommandError:  # the shards report it
        return False
    is_costly = options.offset >= SURVEYED_OFFSET_MIN or options.highlight or options.summarize
    return bool(is_costly and options.count and not options.no_content)


def needs_survey(args: list[bytes]) -> bool:
    """Whether an FT.SEARCH is worth an extra round trip to collect stats from all shards.

    The stats let each shard return fewer candidates. That pays off with a large LIMIT offset, or
    when ranking a union of many terms by score, as in `a|b|c|d`.
    """
    if len(args[2]) > QUERY_BYTES_MAX:
        return False
    try:
        options = search_options(args)
        if not options.count:
            return False
        if options.offset >= SURVEYED_OFFSET_MIN:
            return not isinstance(syntax_tree(args[2], options), nodes.Nearest)
        if options.sort_by is not None or not ALTERNATIVES.search(args[2]):
            return False
        return scored_terms(syntax_tree(args[2], options)) >= SURVEYED_TERMS_MIN
    except CommandError:  # the shards report it
        return False


def scored_terms(node: nodes.Node) -> int:
    """Count the words and tags in a query, except those in a negation or a KNN filter.

    For example, `red|green -blue` has two. A pattern such as `foo*` can match many words, so it
    counts as SURVEYED_TERMS_MIN terms.
    """
    texts: list[object] = []
    for leaf in nodes.leaves(node):
        if isinstance(leaf, nodes.Tags):
            texts += leaf.tags
        elif isinstance(leaf, nodes.Term):
            texts.append(leaf.text)
    return sum(SURVEYED_TERMS_MIN if isinstance(text, nodes.Pattern) else 1 for text in texts)
