"""Type-specific callbacks, such as RDB encoding and undo, for Redis's six core types.

There is one file per type, imported through the type registry.
"""
