"""The sizes that decide how a worker sends a large request."""

from protocol.envelope cimport BULK_BYTES_MIN
from protocol.native_knobs cimport knob

# A larger command is a run of its own, and is not copied into the batch.
BULK_BYTES = knob("bulk-request-bytes", BULK_BYTES_MIN, lowest=64)
# Up to here, a client's command is lent to the main link, which is cheaper than waking the bulk
# link's threads.
LENT_BYTES_MAX = knob("lent-request-bytes", 256 << 10, lowest=64)
