from typing import final

from shards.modules.search.index.access import View
from shards.modules.search.query.options import SearchOptions
from shards.modules.search.query.run import Matches

@final
class ResultLoader:
    """Loads the document fields that one FT.SEARCH returns, and encodes them as RESP."""

    def __init__(self, view: View, found: Matches, options: SearchOptions, resp: int) -> None: ...
    def load(self, doc_id: int, key: bytes) -> bytes: ...
