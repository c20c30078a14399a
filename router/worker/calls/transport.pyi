from typing import final

GUESSED_BYTES_MAX: int

@final
class Call:
    @property
    def reply(self) -> bytes: ...

@final
class Outbox: ...

@final
class Transport: ...
