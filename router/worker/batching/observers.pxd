"""What a batch does for CLIENT TRACKING and MONITOR."""

# A tag for each command (shards/execution/speculation/callers.pxd); empty if no member tracks.
cdef bytes tracking_tags(list members)
# Show the first `count` commands to MONITOR, each followed by its entry of `script_lines`.
cdef int record_for_monitor(list members, Py_ssize_t count, list script_lines) except -1
