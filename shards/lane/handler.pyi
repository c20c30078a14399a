from protocol.commands import Command

class NativeLane:
    """Maps command names to their Cython handlers. Each extension module registers its own."""

    def __init__(self) -> None: ...
    def put(self, name: str, address: int, takes_context: bool) -> None:
        """Register a C function. Raises DeclarationError if the command already has one."""

    def handler_of(self, command: Command) -> tuple[int, bool] | None:
        """Return a command's (address, takes_context) from `put`, or None for a Python handler.

        Raises DeclarationError unless the command has exactly one handler.
        """
