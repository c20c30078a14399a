def self_test(seed: int) -> str | None:
    """What is wrong with the registers or the estimates; None: nothing."""
