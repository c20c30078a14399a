from typing import final

@final
class Sequences:
    def learn(
        self, scripts: set[int], calls: int, lacking: list[bytes], written: list[tuple[bytes, int]]
    ) -> None: ...
    def predict(self, scripts: set[int], calls: int) -> list[bytes]: ...

def successors(keys: list[bytes], count: int) -> list[bytes]: ...
