"""Runs a server that never finishes building a search index with an attribute named `endless`.

Such a build indexes all keys as usual, and then stays in progress until the index is dropped.
"""

import sys
import time

from router.main import main
from shards.modules.search.index.scan import Scan

STEP_SECONDS = 0.001


def advance(scan, original=Scan.advance):
    if original(scan):
        return True
    if not any(b"endless" in index.fields for index in scan.indexes):
        return False
    scan._passed = scan._expected
    time.sleep(STEP_SECONDS)
    return True


if __name__ == "__main__":
    Scan.advance = advance  # the shards are forked from this process
    sys.exit(main())
