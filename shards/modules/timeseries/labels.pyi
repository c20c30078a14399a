def purge_labels() -> bool:
    """Remove a few freed series from the label index. False: there were none."""
