"""Pins the wire format of control messages: renaming a type must not rename an op or a field."""

from typing import NotRequired, get_args, get_origin, get_type_hints

import pytest

from actors.ipc import messages
from actors.ipc.control import REQUEST, Frames

TO_CHILD = """
abandon-index(at,builds,maxmemory,needed)
cache-scripts(scripts) cached-scripts(bytes) changes() clients(ids,kind) cluster-delete(slots)
cluster-deliver(messages) cluster-view(before,lost_slots) complete(times,transactions)
config(changes) demoted() denials() deposed() drain(alone,grace) dropped-slots(slots) end-commits()
end-transactions(transactions) export(only_functions,path,position) feed-lost() feed-rest()
feed-show(cut,lines) feed-take() fence(epoch,parts,worker) flush-log()
gather-slot(most,slot,source,target) hand-back() handover(shard?,shards?,slots?,step)
has-definitions() heartbeat() histogram() histograms() hold(alone,position?) hold-progress()
hold-slots(shard,slots) idle-indexes() join() kill(caller,filters) latency() latency-reset(events)
leave(seconds) leave-shard(shard) libraries() link-log(shards,target)
links(epoch,shard?,turn,worker?) listeners(kinds) load() load-scripts(flush,texts)
log-pause(microseconds) log-positions() log-renamed(new,old) log-sizes() malloc() monitored(on)
move-keys(keys,replace,source,target) open-slots(closing,slots)
pause(at_once?,for_block?,mode,until) pause-cron(paused) purge() queue-wait() rebind()
redirect-to(directory,id) refuse(data,loading,loads_async,loads_briefly,ping,writes)
regroup(generation,groups) regroup-begin(generation,groups) regroup-step() release(abandon)
reload(flush,replace,sources) reload-log() replication-order(fields,order) resetstat() resolve(host)
resume-indexes()
resync(libraries?,step) revoke(caller) rewrite-commit() rewrite-cut(base,generation,save,second)
rewrite-finish() rewrite-forget() rewrite-prepare(directory,log) sample(keys,tick)
sample-bytes(keys)
save(directory?,id?,index?,keep,path,position?,shards?) saved() seek-hold() settle() settle-log()
shutdown(at_once) slots-await(slots?) slots-awaited(slots) slots-blocked(slots) slots-charge(slots?)
slots-compact(slack,spare) slots-count(database,slots?) slots-credit(bytes) slots-drop(slots?)
slots-have(keys) slots-leave(keys,piece?,slots) slots-left()
slots-measure(bytes,largest,pieces,slots,streams) slots-memory() slots-pinned(slots?)
slots-put(bytes,cut,indexed,place,sealed,until?) slots-read(bytes?,place,seals?,until?)
slots-received() slots-size(slots?) slots-stay() slots-unseal() slowlog() slowlog-reset()
stateful-libraries() stats()
stay() stream-cut(path) stream-switch(on) stuck(shards) survey(slots) sync-all-logs() sync-log()
topology(nodes,shards,slots,version,workers) unblock(error,id) users(caller?,changed,removed)
"""
TO_ROUTER = """
abandon-index(at,builds,maxmemory,needed)
admin(args,caller) admit-primary(at?,primary,resync?) begin-admin-block(names) broken(shard)
cluster-notices(notices) cluster-relay(messages) confirm-block(client) end-admin-block() feed-due()
find-client(id)
flushed(changes) idle-indexes() info(own_since,sections,shards_since,since) libraries() loading()
locate-replicator() log-lost() log-problem(error) move-keys(keys,replace,source,target)
others-keys(keys,slot) ready() recover() recovered(debtors,generation,released,serial)
replication-report(status) resync(libraries?,loaded_bytes?,path?,serves_reads?,step,total_bytes?)
save-flushed() slot-samples(samples) stream-snapshot(diskless,only_functions,path,starts_stream)
stream-switch(on) together(step)
"""


def signatures(union):
    for kind in get_args(union):
        # get_type_hints cannot resolve the type parameter of an inherited field, such as Op's.
        hints = get_type_hints(kind, localns={"T": str}, include_extras=True)
        del hints["op"]
        fields = sorted(
            name + "?" * (get_origin(one) is NotRequired) for name, one in hints.items()
        )
        yield from (f"{op}({','.join(fields)})" for op in messages.operations(kind))


@pytest.mark.parametrize(
    ("union", "pinned"),
    [(messages.ToChild, TO_CHILD), (messages.ToRouter, TO_ROUTER)],
    ids=["child", "router"],
)
def test_ops_and_fields_keep_their_names(union, pinned):
    assert sorted(signatures(union)) == pinned.split()


@pytest.mark.parametrize("union", [messages.ToChild, messages.ToRouter], ids=["child", "router"])
def test_an_op_has_one_type_in_each_direction(union):
    assert len([*signatures(union)]) == len(messages.operations(union))


def test_a_message_is_a_plain_map_in_a_frame():
    frame = Frames.encode(REQUEST, 7, messages.Hold(op="hold", alone=True))
    assert frame == b"\0\0\0\x13\x93\0\x07\x82\xa2op\xa4hold\xa5alone\xc3"


def test_a_group_matches_only_its_own_messages():
    assert messages.is_a({"op": "saved"}, messages.Snapshots)
    assert messages.is_a({"op": "stats"}, messages.Stats)
    assert not messages.is_a({"op": "sync-log"}, messages.Snapshots)
