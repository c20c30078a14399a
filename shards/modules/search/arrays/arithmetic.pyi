from shards.modules.search.arrays.forms import Numbers

OPERATIONS: dict[bytes, int]

def calculate(name: bytes, first: Numbers | float, second: Numbers | float = 0.0) -> Numbers: ...
