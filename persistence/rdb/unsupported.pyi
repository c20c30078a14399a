"""Names the RDB values that this server cannot hold, for error messages."""

def shown_key(key: bytes) -> str: ...
def refusal(key: bytes, what: str) -> str:
    """Return the error message for a key that holds `what`, an unsupported type like "an array"."""

def payload_refusal(key: bytes, payload: bytes) -> str | None:
    """Return the error message for a DUMP payload of an unsupported type, or None for any other."""

def payload_type(payload: bytes) -> str | None:
    """Describe the unsupported data in a DUMP payload, such as "an array", or return None."""
