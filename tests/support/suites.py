"""A pytest plugin that sets the markers by which the Makefile selects tests.

Patterns match node ids below tests/. A test that matches none runs in `make test`.
"""

from __future__ import annotations

import fnmatch
import functools
import re
from pathlib import Path

import pytest


def files(folder: str, names: str) -> list[str]:
    return [f"{folder}/test_{name}.py::*" for name in names.split()]


THIRD_PARTY = files("integration", "dashboard_browser examples programs_* resharding_by_redis_cli")
BUILD_AND_TOOLS = [
    *files("integration", "benchmark_* dashboard dashboard_stats deploy shardctl*"),
    *files("integration", "image_flavors"),
    *files("meta", "alert_rules layers packaging skips tracebacks tree"),
    *files("unit/scripts", "extensions"),
    "integration/test_released_interfaces.py::test_released_*[[]group]",
    "integration/test_released_interfaces.py::test_released_*[[]cluster_node]",
]
# Most of these tests start or restart several servers.
OPERATIONS = [
    *files(
        "integration",
        """colocation connection_spread data_safety default_shards departures faults growing
        held_keys host_changes idle_clients invisible_moves key_group* listening long_uptime
        machine_limits memory_in_transit merged_copy moving_slots one_directory one_history
        open_slots operations own_server power_loss renamed_directory replaced_install replica
        shards_auto* full_disk_start fair_shares search_memory durable_pipelines
        first_aof script_memory search_copies search_rebuilds
        replication_chain reported_version resident_memory resize_limits restarting router_disk
        saving slot_migrations startup stuck_processes supervisor undo upgrad*""",
    ),
    *files(
        "integration/replication",
        """full_primary health hung_disk incomplete_aof memory other_settings roles serving
        slow_links stopped_link""",
    ),
    *files("bus", "failover process rebalance_databases replicated_migrations"),
    *files("node", "data_path"),
    *files("sentinel", "failover shardis_servers"),
]
LONG_SWEEPS = [
    *files("differential", "acl_fuzz concurrent knobs machine"),
    "differential/test_admin_blocks.py::test_every_pair_*",
    "differential/test_differential.py::test_lookups_*",
    *files("integration", "large_values memory_limit pipelines type_contract"),
    *files("integration", "costs_by_shape long_reads rude_input snapshot_point"),
    *files("integration", "size_boundaries"),
    "integration/test_configuration.py::test_a_wrong_value_of_any_directive_*",
    *(
        f"integration/test_script_limit.py::test_{name}_*"
        for name in ("every_write", "the_scripts_around", "the_aof", "without_a_limit")
    ),
    "integration/test_transactions.py::test_a_command_may_have_more_than_a_million_keys*",
    "integration/test_transactions.py::test_a_key_of_512_megabytes_*",
    *files("property", "damaged_* journal lua_decoders protocol_table undo_large zone"),
    "property/test_blocking.py::test_a_million_deadlines_*",
    *files("serializability", "checkers"),
    "serializability/test_serializability.py::test_a_series_query_*",
    "sim/test_transactions.py::test_recovery_that_forgets_a_commit_is_noticed*",
    "sim/test_pipelined_calls.py::test_a_kill_at_every_hop_*",
    "unit/shards/keyspace/test_keyspace.py::test_a_slot_grows_and_shrinks_past_*",
    "unit/shards/keyspace/test_eviction.py::test_keys_go_from_a_table_too_large_*",
    *files("unit/router/control/topology/slot_migration", "rebalancing"),
    *files("unit/shards", "longest_commands"),
]
EXTENDED = [*THIRD_PARTY, *BUILD_AND_TOOLS, *OPERATIONS, *LONG_SWEEPS]
# The extended and distributed tests that guard against data loss. CI runs them on every change.
SAFETY = [
    *files(
        "integration",
        """aof_transitions backup_s3 backup_safety continuous_backup data_safety faults merged_copy
        moving_slots one_directory one_history power_loss renamed_directory replication_chain
        restarting saving shardctl_migrate_safety shards_auto_policy snapshot_point undo""",
    ),
    *files("integration/replication", "after_faults hung_disk incomplete_aof other_settings"),
    *files("integration", "durable_pipelines first_aof"),
    *files("checking", "faults"),
    *files("group", "group"),
    *files("property", "journal"),
    *files(
        "sentinel", "coordinated empty_replicas ha_jobs handovers one_address stalls starts tools"
    ),
    "sentinel/test_sync_group.py::test_only_an_election_*",
    "sentinel/test_sync_group.py::test_the_only_replica_with_a_write_*",
    "sentinel/test_diagnosis.py::test_*[[]ours]",
    "sentinel/test_shared_config.py::test_changes_reach_*",
    "integration/replication/test_slow_links.py::test_one_write_*",
    *files("swarm", "swarm"),
]
# What would take `make test` past five minutes on two cores. CI runs these on every change too.
LONG = [
    *files(
        "differential",
        """acl_in_exec admin_blocks cluster_multi config debugger effects handlers migrate monitor
        newer_commands newer_config newer_data open_slots pipelined_calls random_libraries
        random_scripts shard_calls stream_claims tracking vector_set_commands versions waiting
        without_replicas""",
    ),
    *files(
        "integration",
        """acl_paths address_space aof_loading appendonly blocked_acl broken_links cluster crashes
        debug directory_ownership dump every_write full_disk late_subscriptions manual message_order
        learned_split
        migrate module_libraries moving_in new_commands one_clock output_limits polling pubsub
        redis_json_aof regrouping released script_limit script_processes search_queries
        shardis_command shared_state slowlog_blame startup_traps timeseries tls
        tools_follow_the_server transactions undated_writes virtual_cores""",
    ),
    *files("integration", "client_crowds client_memory incidents secrets verdicts"),
    *files("pressure", "pressure"),
    *files("sim", "backpressure"),
    "integration/test_clients.py::test_redis_benchmark_*",
    "integration/test_json.py::test_writes_reach_*",
    "integration/test_scripts.py::test_a_script_that_*",
    *files("integration/replication", "events fence reloading"),
    *files("integration/search", "indexes settings tenants waits"),
    *files("integration", "released_interfaces"),
    *files("meta", "launcher"),
    *files("integration", "busy_slots cache_databases cached_pages memory_pressure"),
    *files("integration", "eviction_rule_changes small_cache"),
    *files("integration", "compression"),
    *files("checking", "memory_pressure one_connection slow_scripts"),
    *files("integration", "restart_resize"),
    *files("production", "huge_values"),
    *files("property", "chunked_values"),
    *files(
        "property",
        """aggregate aof_history defrag eviction_across_shards field_ttls index_following
        index_rollback json_fuzz key_listing moving_values protocol_resp snapshots stream_splitter
        tracking vectors""",
    ),
    "property/test_set.py::test_*",
    *files("bus", "simulation"),
    *files("sentinel", "election_rules fenced_failover role_schedules simulation"),
    *files(
        "sim",
        """batch_traffic batching bundles complexity delegation exec fan_out held_keys hot_scripts
        isolation late_renewals moving one_clock order pubsub reduction regrouping replica
        replica_operands roles scripts shared_state simulation stream tracking transactions waiting
        wakeup_order wakeups withheld_messages""",
    ),
    "serializability/test_serializability.py::test_keys_in_slices_*",
    "serializability/test_serializability.py::test_nor_when_the_aof_*",
    "unit/actors/ipc/test_control.py::test_frames_survive_*",
    *files("unit/lua", "attacks"),
    "unit/persistence/files/test_merged_copy.py::test_a_killed_*",
    "unit/persistence/rdb/test_newest_formats.py::test_all_readers_agree_*",
    "unit/persistence/test_directory.py::test_every_mix_*",
    "unit/router/config/test_config.py::test_a_wrong_value_of_our_own_*",
    *files("unit/router/control", "shared_files shared_history shared_state"),
    *files("unit/scripts", "optimization"),
    *files("unit/shardctl/archive", "maintenance"),
    *files("unit/shardctl/storage", "replacing_data"),
    "unit/shards/test_search_libraries.py::test_filters_nest_*",
]
# Samples of long and extended files, which run in `make test` so that it reaches their areas.
SAMPLES = [
    "integration/test_client_memory.py::test_a_long_pipeline_*[[]one shard]",
    "sim/test_backpressure.py::test_a_suspended_client_*",
    "integration/test_appendonly.py::test_what_was_answered_is_there_after_a_kill*",
    "integration/test_cluster.py::test_redis_py_*",
    "integration/test_compression.py::test_info_*",
    *(
        f"integration/test_dashboard.py::test_{name}_*"
        for name in ("without_signing_in", "a_frame_has", "slots_are_moved", "metrics_add_up")
    ),
    "integration/test_every_write.py::test_every_write_has_*",
    "integration/test_manual.py::test_the_commands_work_as_shown[[]develop/examples.md]",
    "integration/test_manual.py::test_the_readmes_*",
    "integration/test_message_order.py::test_every_pair_*[[]*-PUBLISH SPUBLISH]",
    "integration/test_released.py::test_*_exist*",
    "integration/test_released.py::test_released_data_loads[[]b88a08954*-3-moved*",
    "integration/test_resize_limits.py::test_a_plan_that_does_not_fit_*",
    "integration/test_fair_shares.py::test_a_slow_pipeline_lets_*[[]3-sort-*",
    "integration/test_search_memory.py::test_a_build_stops_*[[]three-shards]",
    "integration/test_search_memory.py::test_a_complete_index_*[[]aof]",
    "integration/test_tools_follow_the_server.py::test_a_directory_that_was_resized_*[[](1, 2, 3)]",
]
PATTERNS = {"extended": EXTENDED, "safety": SAFETY, "long": LONG}
ORACLE_FIXTURES = frozenset({"oracle_server", "newer_oracle"})


@functools.cache
def may_contain(path: Path, marker: str) -> bool:
    """Whether a file can have tests with this marker, judged without importing it."""
    if patterns := PATTERNS.get(marker):
        return any(path.match(pattern.partition("::")[0]) for pattern in patterns)
    return marker != "distributed" or "mark.distributed" in path.read_text()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skip test files that cannot contain the marker that `-m` selects, such as "extended".

    Every pytest process would otherwise import them. Return True to skip, or None to let pytest
    decide.
    """
    required, _, rest = config.option.markexpr.partition(" and ")
    if not re.fullmatch(r"not (\w+|\([\w ]+\))", rest):
        return None
    is_foreign = collection_path.match("test_*.py") and not may_contain(collection_path, required)
    return is_foreign or None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    extended, safety, long, sample = (
        re.compile("|".join(map(fnmatch.translate, patterns)))
        for patterns in (EXTENDED, SAFETY, LONG, SAMPLES)
    )
    for item in items:
        name = item.nodeid.removeprefix("tests/")
        if long.match(name) and not sample.match(name):
            item.add_marker("long")
        if extended.match(name) and not sample.match(name):
            item.add_marker("extended")
        if safety.match(name) and any(map(item.get_closest_marker, ("extended", "distributed"))):
            item.add_marker("safety")
        if not ORACLE_FIXTURES.isdisjoint(getattr(item, "fixturenames", ())):
            item.add_marker("oracle")
        for marker in ("extended", "distributed", "long"):
            if item.get_closest_marker(marker) and not may_contain(item.path, marker):
                raise pytest.UsageError(f"make test-{marker} would not collect {item.nodeid}")
