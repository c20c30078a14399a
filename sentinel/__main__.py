"""`python -m sentinel`: shardis-sentinel, run from a source tree."""

import sys

from sentinel.main import main

if __name__ == "__main__":
    sys.exit(main())
