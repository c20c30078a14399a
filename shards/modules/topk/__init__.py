"""Top-K sketches and the TOPK.* commands."""
