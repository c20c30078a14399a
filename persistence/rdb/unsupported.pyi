"""Names the RDB values that this server cannot hold, for error messages."""

def refusal(key: bytes, what: str) -> str:
    """The message for a key that holds `what`, such as "an array"."""

def payload_refusal(key: bytes, payload: bytes) -> str | None:
    """The message for a DUMP payload of an unsupported type; None for any other payload."""

def payload_type(payload: bytes) -> str | None:
    """The unsupported data in a DUMP payload, such as "an array", if any."""
