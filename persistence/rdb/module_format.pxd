"""The framing of a module value: a 64-bit id, fields that are tagged by an opcode, and a zero."""

cdef enum:
    RDB_MODULE_PRE_GA = 6
    RDB_MODULE = 7

cdef enum ModuleOpcode:
    MODULE_END = 0
    MODULE_SIGNED = 1
    MODULE_UNSIGNED = 2
    MODULE_FLOAT = 3
    MODULE_DOUBLE = 4
    MODULE_STRING = 5
