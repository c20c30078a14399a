"""Runs of a client whose scripts are exempt from script-time-limit (SCRIPT NO-LIMIT)."""

cdef enum:
    RUN_UNLIMITED = 1 << 14     # the bit of envelope.RUN_UNDO, which only a transaction's runs use
