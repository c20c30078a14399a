class EnvelopeError(Exception):
    """A shard sent a malformed message. Nothing more is read from that link."""
