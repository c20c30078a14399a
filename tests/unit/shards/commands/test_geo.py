"""How geo replies format coordinates."""

from random import Random

from shards.kernels.geohash import coordinate


def test_coordinates_are_those_of_printf() -> None:
    random = Random(1)
    values = [0.0, -0.0, 1.0, -180.0, 0.5, 5e-18, -5e-18, 1 - 2**-53, 2**-18, 2**-60, 2**-70, 1e-30]
    values += [random.uniform(-180, 180) for _ in range(2000)]
    values += [random.uniform(-1, 1) * 10 ** -random.randrange(20) for _ in range(2000)]
    for value in values:
        expected = (b"%.17f" % value).rstrip(b"0").rstrip(b".")
        assert coordinate(value) == (b"0" if expected == b"-0" else expected), value
