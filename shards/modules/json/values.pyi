from typing import Any

def parse(text: bytes, prefix: bytes = b"") -> Any:
    """Parse JSON text into Python objects.

    Raises CommandError. The message of a syntax error begins with `prefix`.
    """
