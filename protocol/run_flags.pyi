from typing import Final

PLAIN: Final[int]
NO_TOUCH: Final[int]
LOCKS: Final[int]
COMMIT: Final[int]
RELEASE: Final[int]
QUIET: Final[int]
KEYS: Final[int]
WAIT: Final[int]
MULTI: Final[int]
UNDO: Final[int]
REPLY_OFF: Final[int]
FOR_CLIENT: Final[int]
