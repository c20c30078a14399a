"""Random writes that a replica has to split among its shards. Most of them succeed."""

from __future__ import annotations

import re
from collections.abc import Iterator
from random import Random

# Each # becomes a random digit.
COMMON = """
    RPUSH l# # # #; RPUSH l# #; LPOP l#; RPOPLPUSH l# l#; LMOVE l# l# LEFT RIGHT;
    LMOVE l# l# right right; LMPOP 2 l# l# LEFT; RENAME l# l#; RENAMENX z# z#;
    SORT l# STORE l#; SORT l# BY k* LIMIT 0 3 GET k* GET h*->f STORE sorted#;
    SADD s# # # #; SMOVE s# s# #; SUNIONSTORE s# s# s#; SINTERSTORE s# s# s#; SDIFFSTORE s# s# s#;
    ZADD z# # a# # b#; ZUNIONSTORE z# 2 z# s#; ZINTERSTORE z# 2 z# z#; ZRANGESTORE z# z# 0 2;
    MSET k# # k# # k# #; MSETNX k# # k# #; INCR k#; DEL k# l# s#; UNLINK z# h#; HSET h# f #;
    BITOP XOR b# k# b#; PFADD p# ##; PFMERGE p# p# p#; COPY h# h# REPLACE; COPY l# l# DB 1;
    GEOADD g# 1# 4# m#; GEORADIUS g# 12 42 300 km STORE g#; XADD x# * f #; RENAME x# x#;
    GEOSEARCHSTORE g# g# FROMLONLAT 12 42 BYRADIUS 300 km;
    GEORADIUSBYMEMBER g# m# 300 km STOREDIST g# STORE g# STORE g#;
    PEXPIRE k# 1#; PEXPIRE s# 1#; EXPIRE l# 1000; MOVE k# 1; PUBLISH channel #
"""
RARE = "SELECT 0; SELECT 0; SELECT 1; SWAPDB 0 1; FLUSHDB"


def cross_shard_writes(chance: Random, count: int) -> Iterator[list[bytes]]:
    for _ in range(count):
        template = chance.choice((RARE if chance.random() < 0.01 else COMMON).split(";"))
        yield re.sub("#", lambda _: str(chance.randrange(5)), template).encode().split()
