"""Names the RDB values that this server cannot hold, for error messages."""

def refusal(key: bytes, what: str) -> str:
    """The message for a key that holds `what`, such as "an array"."""

def payload_refusal(key: bytes, payload: bytes) -> str | None:
    """The message for a DUMP payload of an unsupported type; None for any other payload."""
