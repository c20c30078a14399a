"""See reply_pieces.pxd."""

from protocol.native_knobs cimport knob

# Not a round number, which whole replies would often have as their size too.
PIECE_BYTES = knob("reply-piece-bytes", (4 << 20) - 61, lowest=16_381)
