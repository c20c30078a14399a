"""A redis-py-cluster client. It needs redis-py 3, so it runs in its own virtual environment."""

import sys
import time

from rediscluster import RedisCluster

client = RedisCluster(host="127.0.0.1", port=int(sys.argv[1]), decode_responses=True)
keys = [f"key:{number}" for number in range(300)]

pipeline = client.pipeline()
for key in keys:
    pipeline.set(key, key)
assert all(pipeline.execute())
assert client.mget(keys) == keys
assert sorted(client.scan_iter()) == sorted(keys)
assert sum(client.dbsize().values()) == len(keys)
assert client.eval("return redis.call('GET', KEYS[1])", 1, keys[0]) == keys[0]

subscriber = client.pubsub()
subscriber.subscribe("news")
assert subscriber.get_message(timeout=30)["type"] == "subscribe"
client.publish("news", "hello")
assert subscriber.get_message(timeout=30)["data"] == "hello"

# The client sends BGSAVE to every node in turn, and all of them must accept it.
assert list(client.bgsave().values()) == [True] * 3
while any(node["rdb_bgsave_in_progress"] for node in client.info("persistence").values()):
    time.sleep(0.05)
