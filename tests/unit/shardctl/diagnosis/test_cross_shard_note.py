"""Tests how `shardctl doctor` reports the share of commands that use several shards."""

from shardctl.diagnosis.cross_shard import CrossShard


def test_rare_cross_shard_work_is_not_reported_as_zero():
    info = "cross_shard_commands:1\ntotal_commands_processed:5000\nbatches:1\nbatched_requests:0\n"
    assert CrossShard.from_info(info).describe() == "Under 0.1% of commands used several shards."
