"""Builds synthetic traffic samples, to test the decisions of `shards auto`.

Keys are given as templates such as `k:@a`. Each of @a to @z is replaced by a random number.
"""

import re
from random import Random

from router.shape.traffic import Kind, Request, Sample


def names(rng, templates):
    drawn = {}

    def number(found):
        return drawn.setdefault(found[1], f"{rng.randrange(100_000):06}")

    return tuple(re.sub("@([a-z])", number, template).encode() for template in templates.split())


def flow(kind, templates, count=200, microseconds=1.5, weight=1):
    rng = Random(templates)
    commands = 1 if kind is Kind.SPLIT else len(templates.split()) + 1
    return [
        Request(kind, names(rng, templates), commands, microseconds, weight) for _ in range(count)
    ]


def cache(count=600, template="k:@a"):
    return flow(Kind.SPLIT, template, count, weight=31)


def script(templates, count=200):
    return flow(Kind.DEPENDENT, templates, count, microseconds=6)


def stored(template, count, size=100):
    rng = Random(template)
    return [(names(rng, template)[0], size) for _ in range(count)]


def sample(*flows, keys=None, data_bytes=10 << 20):
    requests = [request for one in flows for request in one]
    return Sample(requests, stored("k:@a", 256) if keys is None else keys, data_bytes)
