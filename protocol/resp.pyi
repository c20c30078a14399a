class Scanner:
    """An incremental request parser: the Python interface to the native scanner."""

    def __init__(
        self,
        *,
        bulk_bytes_max: int = ...,
        inline_bytes_max: int = ...,
        unauthenticated: bool = False,
    ) -> None: ...
    def feed(self, data: bytes) -> list[list[bytes]]:
        """Return the non-empty commands that `data` completes. O(bytes) over all calls.

        Raises ProtocolError, whose `commands` are the ones before the error. Later calls raise too.
        """

    def split(self, data: bytes, names: tuple[bytes, ...]) -> list[tuple[bytes, list[bytes]]]: ...
    @property
    def pending(self) -> int: ...  # buffered bytes of an incomplete command
    @property
    def wanted(self) -> int: ...  # at least this many more bytes are needed; 0: unknown
    @property
    def half_read(self) -> dict[str, int]: ...  # parser state: the Progress struct in resp.pxd
    @property
    def spans_size(self) -> int: ...  # how many arguments the span array has room for
    @property
    def encoded_inline(self) -> bytes: ...  # the last inline command as a RESP array
