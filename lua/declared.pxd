"""What scripts and functions declare about themselves, checked against how they are called."""

from libc.stdint cimport uint32_t

# The machine's flags (SCRIPT_...) for a run; `declared` are lua.flags.ScriptFlags. Raises
# CommandError if it may not run like this.
cdef uint32_t flags_of_run(uint32_t declared, bint read_only, bint on_cluster, bint is_full,
                           bytes refused_writes, bytes refused_data) except? 0xFFFFFFFF
