from typing import Any

def parse(text: bytes, prefix: bytes = b"") -> Any:
    """The value of a JSON argument. Raises CommandError; a syntax error begins with `prefix`."""
