"""t-digests and the TDIGEST.* commands."""
