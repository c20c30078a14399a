from typing import final

from pyroaring import BitMap

from shards.modules.search.fields.vocabulary import Vocabulary
from shards.modules.search.index.index import Index
from shards.modules.search.query.limits import Deadline
from shards.modules.search.query.nodes import Node
from shards.modules.search.query.options import QueryOptions
from shards.modules.search.schema.definition import Field

@final
class Match:
    """The result of evaluating one query clause: its documents and the words that matched."""

    def terms(self) -> list[Match]: ...
    def all_words(self) -> dict[Vocabulary, list[int]]: ...

@final
class Evaluator:
    """Finds the documents of one shard's index that match the clauses of one query."""

    index: Index
    text_fields: list[Vocabulary]

    def __init__(self, index: Index, options: QueryOptions, deadline: Deadline) -> None: ...
    def count(self, node: Node, among: BitMap) -> int: ...
    def declared(self, name: bytes, kind: str | None = None) -> Field: ...
