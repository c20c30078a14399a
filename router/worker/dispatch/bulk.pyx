"""The size above which a worker sends a request on the bulk link."""

from protocol.envelope cimport BULK_BYTES_MIN
from protocol.native_knobs cimport knob

BULK_BYTES = knob("bulk-request-bytes", BULK_BYTES_MIN, lowest=64)
