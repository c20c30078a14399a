"""Removes secrets from the errors that our own connections receive, before anyone can show them.

A server may quote a request in its error, and a request may hold a password. So:

- `ReplyReader` passes every error through `without_arguments`.
- Code that sends a login also passes its error through `login_error`.
"""

from __future__ import annotations

import re
from typing import Final

REDACTED: Final = "(redacted)"
ARGUMENTS: Final = b", with args beginning with:"
OPENING: Final = re.compile(
    rb"""-?(?:
        WRONGPASS\ invalid\ username-password\ pair(?:\ or\ user\ is\ disabled\.)?
      | ERR\ invalid\ password
      | ERR\ AUTH\ <password>\ called\ without\ any\ password\ configured
      | ERR\ Client\ sent\ AUTH,\ but\ no\ password\ is\ set
      | ERR\ max\ number\ of\ clients
      | ERR\ unknown\ command(?:\ ['`](?i:AUTH|HELLO)['`])?
      | NOAUTH\ Authentication\ required\.
      | NOAUTH\ HELLO\ must\ be\ called\ with\ the\ client\ already\ authenticated
      | [A-Z]+(?=\ |$)
    )?""",
    re.VERBOSE,
)
"""Matches the start of an error that is the same for every password: at least its code."""
QUOTE: Final = re.compile(rb"""(?<!\w)['"`\[]""")
COMPARED_BYTES: Final = 8
"""Only the start of a password is looked for, because servers truncate what they quote."""
USER_INFO: Final = re.compile(r"(?<=://)\S*@")


def without_arguments(error: bytes) -> bytes:
    """Remove the arguments that an "unknown command" error quotes."""
    return error.partition(ARGUMENTS)[0]


def login_error(error: bytes, password: bytes) -> bytes:
    """Return the error reply to a login, without any part that may quote the login.

    Proxies and other servers word their errors freely, so this drops all text after the error's
    fixed opening if that text has the password, or quotes anything at all.
    """
    error = without_arguments(error)
    found = OPENING.match(error)
    assert found is not None
    opening, rest = found[0], error[found.end() :]
    # Redis ends a quoted argument at a NUL, and turns line breaks into spaces.
    start = re.sub(rb"[\r\n]", b" ", password.partition(b"\0")[0][:COMPARED_BYTES])
    is_whole = len(start) < COMPARED_BYTES  # a short one may be part of an ordinary word
    pattern = (rb"(?<!\w)%b(?!\w)" if is_whole else b"%b") % re.escape(start)
    has_password = bool(start) and re.search(pattern, rest, re.IGNORECASE)
    # Protected mode quotes its own advice, before it has read any request.
    has_quote = opening.lstrip(b"-") != b"DENIED" and QUOTE.search(rest)
    return b"%b %b" % (opening, REDACTED.encode()) if has_password or has_quote else error


def without_user_info(text: str) -> str:
    """Mask the user and password of every URL in `text`."""
    return USER_INFO.sub(f"{REDACTED}@", text)
