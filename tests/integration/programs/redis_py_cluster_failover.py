"""A redis-py-cluster client for failover tests.

It adds each line of stdin to 100 sets, retrying after errors, and then echoes the line.
"""

import sys
import time

from redis import RedisError
from rediscluster import RedisCluster
from rediscluster.exceptions import RedisClusterException

client = RedisCluster(host="127.0.0.1", port=int(sys.argv[1]))
for rounds, line in enumerate(sys.stdin, 1):
    deadline = time.monotonic() + 120
    for key in (f"py:{number}" for number in range(100)):
        while True:
            try:
                client.sadd(key, line)
                assert client.scard(key) == rounds
                break
            except RedisError, RedisClusterException:
                assert time.monotonic() < deadline
                time.sleep(0.2)
    print(line, end="", flush=True)
