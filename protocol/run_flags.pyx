"""The flags of a run, for Python code. They are defined by `RunFlag` in envelope.pxd."""

from protocol cimport envelope, oversize

PLAIN = 0
NO_TOUCH = envelope.RUN_NO_TOUCH
LOCKS = envelope.RUN_LOCKS
COMMIT = envelope.RUN_COMMIT
RELEASE = envelope.RUN_RELEASE
QUIET = envelope.RUN_QUIET
KEYS = envelope.RUN_KEYS
WAIT = envelope.RUN_WAIT
MULTI = envelope.RUN_MULTI
UNDO = envelope.RUN_UNDO
REPLY_OFF = envelope.RUN_REPLY_OFF
FOR_CLIENT = oversize.RUN_FOR_CLIENT
