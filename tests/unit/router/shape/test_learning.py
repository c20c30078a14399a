"""Tests how the server learns from sampled requests which keys to keep in one slot.

The result is a set of "key groups", which are rules on key prefixes. They must depend on which keys
are used together, not on what the keys are called.
"""

from dataclasses import replace
from random import Random
from uuid import UUID

import pytest

from protocol.settings.key_groups import BUILT_IN, NO_GROUPS, KeyGroups, Rule
from protocol.slots import key_slot
from router.shape import learning
from router.shape.key_names import fixed_part
from router.shape.learning import LEARNED_MAX, SMALL_BYTES, SUPPORT_MIN, learn_groups
from router.shape.traffic import Kind, Request
from tests.support.traffic import cache, flow, names, sample, script, stored


def slots(groups, templates, seed=0):
    return {groups.hashed_part(key) for key in names(Random(seed), templates)}


APPLICATIONS = [
    ["q:id q:wait q:events q:job:@a", "q:wait q:events q:job:@a"],
    ["app.jobs.mail.wait app.jobs.mail.active app.jobs.mail.@a"],
    ["queue/7/x queue/7/y"],
    ["jobs jobs:processing"],
    ["pending working:@a"],
    ["pending worker@a"],
    ["celery unacked unacked_index"],
    ["queues job:@a queue:default stat:enqueued", "schedule queue:default"],
    ["rq:job:@a rq:queue:default rq:queues", "rq:wip:default rq:worker:@a rq:job:@b"],
    ["bull:mail:wait bull:mail:@a audit"],
]


@pytest.mark.parametrize("flows", APPLICATIONS, ids=lambda flows: flows[0])
def test_a_queue_gets_one_slot_and_the_cache_stays_spread(flows):
    groups = learn_groups(sample(cache(), *map(script, flows)), BUILT_IN)
    for templates in flows:
        assert len(slots(groups, templates, seed=1)) == 1, groups
    assert len(slots(groups, "k:@a k:@b k:@c")) == 3
    assert KeyGroups.decode(groups.encode()) == groups


@pytest.mark.parametrize("separator", ":/.|#_-")
@pytest.mark.parametrize("templates", ["user:@a:cart user:@a:name", "t@a:cart t@a"])
def test_each_user_gets_a_slot(separator, templates):
    templates = templates.replace(":", separator)
    traffic = sample(script(templates), keys=stored(templates.split()[0], 256))
    groups = learn_groups(traffic, NO_GROUPS)
    assert len(groups.rules) == 1
    first, second = slots(groups, templates, 1), slots(groups, templates, 2)
    assert len(first) == len(second) == 1
    assert first != second


def test_separate_queues_keep_separate_slots():
    flows = [f"app:{name}:wait app:{name}:job:@a" for name in ("mail", "video")]
    groups = learn_groups(sample(*map(script, flows)), NO_GROUPS)
    assert [slots(groups, one) for one in flows] == [{b"app:mail"}, {b"app:video"}]


@pytest.mark.parametrize("count", [LEARNED_MAX - 1, LEARNED_MAX])
def test_some_rules_are_left_to_the_operator(count):
    known = NO_GROUPS.with_learned(Rule(b"old%d:" % number, 1) for number in range(count))
    assert len(learn_groups(sample(script("q:a q:b")), known).learned) == LEARNED_MAX


def test_no_learned_rule_takes_keys_from_the_operators():
    own = KeyGroups.of([Rule(b"app:", 2)])
    flows = script("app:mail:sent totals"), script("app:sms:sent totals")
    groups = learn_groups(sample(*flows), own)
    assert slots(groups, "app:sms:sent app:sms:wait app:mail:sent") == {b"app:sms", b"app:mail"}


def test_long_learned_rules_leave_room_too():
    flows = [f"{'long.' * 20}{name}:a {'long.' * 20}{name}:b" for name in "ghijklmn"]
    groups = learn_groups(sample(*map(script, flows)), NO_GROUPS)
    assert 0 < len(groups.encode()) <= learning.LEARNED_BYTES_MAX


def test_the_operators_rule_displaces_learned_ones():
    known = NO_GROUPS.with_learned(Rule(b"old%d:" % number, 1) for number in range(24))
    for number in range(32):
        known = known.with_rule(Rule(b"own%d:" % number, 1))
    assert (len(known.rules), known.learned) == (32, frozenset())
    with pytest.raises(ValueError, match="at most 32"):
        known.with_rule(Rule(b"more:", 1))


@pytest.mark.parametrize("others", ["{id}:b", "jobs", "meta:{id}"])
@pytest.mark.parametrize("count", [3, 200])
def test_keys_that_start_with_a_uuid_give_no_rule_for_them(others, count):
    rng = Random(1)
    ids = [UUID(int=rng.getrandbits(128)) for _ in range(count)] * (600 // count)
    keys = [(f"{id}:a".encode(), others.format(id=id).encode()) for id in ids]
    assert (
        learn_groups(sample([Request(Kind.DEPENDENT, one) for one in keys]), NO_GROUPS) == NO_GROUPS
    )


@pytest.mark.parametrize(
    ("name", "fixed"),
    [
        ("app:v2:mailQueue:DLQ", "app:v2:mailQueue:DLQ"),
        ("job17:lock", "job"),
        ("user:7:cart", "user:"),
        ("limit:sk_live_4eC39HqLyjWD:n", "limit:sk_live_"),
        ("limit:xKqWrTyP:n", "limit:"),
        ("s:deadbeef:x", "s:"),
        ("s:ab1234:x", "s:"),
        ("user:ann.lee@example.com:x", "user:"),
        ("k:\xff", "k:"),
    ],
)
def test_the_fixed_part_of_a_name_ends_before_any_id(name, fixed):
    assert fixed_part(name.encode("latin-1")) == fixed.encode()


def test_a_rule_leaves_alone_families_that_the_sample_lacks():
    groups = learn_groups(sample(script("app:mail:wait app:mail:job:@a")), NO_GROUPS)
    assert len(slots(groups, "app:sessions:@a app:sessions:@b")) == 2


def test_a_family_rule_gives_way_to_narrow_ones_if_it_would_gather_the_cache():
    flows = [f"app:{name}:wait app:{name}:job:@a" for name in "abcdefg"]
    traffic = sample(*map(script, flows), keys=stored("app:cache:@a", 256))
    groups = learn_groups(traffic, NO_GROUPS)
    assert all(len(slots(groups, one)) == 1 for one in flows)
    assert len(slots(groups, "app:cache:@a app:cache:@b")) == 2


@pytest.mark.parametrize(
    "templates", ["a:@a a:@b", "tmp:@a@b a:@a", "a:@a:cart a:@a:name stats:total"]
)
@pytest.mark.parametrize(("count", "learns"), [(128, True), (129, False)])
def test_no_rule_gathers_most_of_the_keys(templates, count, learns):
    keys = stored("a:@a", count) + stored("k:@a", 256 - count)
    groups = learn_groups(sample(script(templates), keys=keys), NO_GROUPS)
    assert (groups != NO_GROUPS) == learns


@pytest.mark.parametrize(("data_bytes", "learns"), [(SMALL_BYTES, True), (SMALL_BYTES * 2, False)])
def test_no_rule_gathers_most_of_a_large_dataset(data_bytes, learns):
    keys = stored("q:job:@a", 10, size=1 << 20) + stored("k:@a", 246)
    traffic = sample(script("q:wait q:job:@a"), keys=keys, data_bytes=data_bytes)
    assert (learn_groups(traffic, NO_GROUPS) != NO_GROUPS) == learns


@pytest.mark.parametrize("count", [SUPPORT_MIN - 1, SUPPORT_MIN])
def test_a_rule_needs_support(count):
    groups = learn_groups(sample(script("q:a q:b", count)), NO_GROUPS)
    assert (groups != NO_GROUPS) == (count == SUPPORT_MIN)


@pytest.mark.parametrize(
    "requests",
    [
        flow(Kind.SPLIT, "m:@a m:@b"),
        script("{a}:x {b}:x"),
        script("bull:mail:wait bull:mail:@a"),
        script("limit:@a"),
        flow(Kind.EXEC, "shop:@a:views shop:@a:visitors"),
    ],
    ids=["mget", "tags", "grouped", "one key", "independent commands"],
)
def test_nothing_is_learned_where_it_would_not_help(requests):
    assert learn_groups(sample(requests), BUILT_IN) == BUILT_IN


@pytest.mark.parametrize("seed", range(30))
def test_any_names_give_valid_rules_that_separate_fewer_requests(seed):
    rng = Random(seed)
    words = [b"", b":", b"::", b"_", b"{", b"}", b"7", b"a", b"\xff", b"\0", b" ", b"x" * 300]
    keys = [b"".join(rng.choices(words, k=rng.randrange(5))) for _ in range(40)]
    requests = [Request(Kind.DEPENDENT, tuple(rng.sample(keys, 2))) for _ in range(12)] * 5
    groups = learn_groups(sample(requests), BUILT_IN)
    assert KeyGroups.decode(groups.encode()) == groups

    def apart(rules):
        return sum(len(set(map(rules.hashed_part, request.keys))) > 1 for request in requests)

    assert groups == BUILT_IN or apart(groups) < apart(BUILT_IN)


def test_the_work_is_bounded_whatever_the_sample_holds(monkeypatch):
    """Learning which keys belong together examines a bounded number of keys and prefixes.

    The limit matters because the router does nothing else in the meantime.
    """
    prefixes_of, counts = learning._prefixes_of, []

    def counted(key):
        counts.append(len(prefixes := prefixes_of(key)))
        return prefixes

    monkeypatch.setattr(learning, "_prefixes_of", counted)
    monkeypatch.setattr(learning, "ROUNDS_MAX", 1)
    templates = " ".join(f"{'ab'[n % 2]}/@a{n}{'-' * 200}" for n in range(32))
    assert learn_groups(sample(script(templates, 600)), NO_GROUPS) != NO_GROUPS
    assert len(counts) <= 2048
    assert max(counts) <= 16


@pytest.mark.parametrize(
    ("kind", "pairs", "reads", "distinct", "is_learned"),
    [
        (Kind.EXEC, 30, 0, 1000, False),
        (Kind.DEPENDENT, 10, 690, 1000, False),
        (Kind.DEPENDENT, 10, 640, 1000, True),
        (Kind.DEPENDENT, 95, 900, 1000, True),
        (Kind.DEPENDENT, 10, 900, 1, True),
    ],
)
def test_a_few_requests_do_not_put_most_load_in_one_slot(kind, pairs, reads, distinct, is_learned):
    requests = [Request(kind, (b"hot:%d" % n, b"hot:%d" % (n + 500))) for n in range(pairs)]
    requests += [Request(Kind.SPLIT, (b"hot:%d" % (n % distinct),)) for n in range(reads)]
    requests += [Request(Kind.SPLIT, (b"k:%d" % n,)) for n in range(1000 - len(requests))]
    assert bool(learn_groups(sample(requests), NO_GROUPS)) == is_learned


def test_keys_join_an_empty_one_as_django_cacheops_declares_it():
    flows = [one._replace(keys=(b"", *one.keys)) for one in script("q:@a schemes:t conj:t:id=@b")]
    groups = learn_groups(sample(cache(), flows), BUILT_IN)
    assert set(map(key_slot, slots(groups, "q:@a schemes:t conj:t:id=@b"))) == {key_slot(b"")}


@pytest.mark.parametrize("count", [3, 4, 5])
def test_a_few_sampled_users_do_not_share_one_slot(count):
    keys = [(b"limit:%d:a" % number, b"limit:%d:b" % number) for number in range(count)]
    traffic = sample([Request(Kind.DEPENDENT, one) for one in keys])
    assert learn_groups(traffic, NO_GROUPS).arguments() == ["limit: 2"]


@pytest.mark.parametrize("kind", list(Kind))
def test_no_rule_parts_the_keys_of_any_sampled_request(kind):
    counters = script("shop:@a:views shop:@a:visitors")
    assert learn_groups(sample(counters), NO_GROUPS).arguments() == ["shop: 2"]
    rename = flow(kind, "{shop:@a:prices}:new shop:@a:prices", count=1)
    groups = learn_groups(sample(counters, rename), NO_GROUPS)
    assert len(slots(groups, "{shop:@a:prices}:new shop:@a:prices")) == 1


@pytest.mark.parametrize(("heavy", "learns"), [(128, True), (129, False)])
def test_a_rules_bytes_are_judged_by_the_keys_that_were_drawn_by_size(heavy, learns):
    traffic = sample(script("report:@a report:@b"), data_bytes=1 << 30)
    weighed = stored("report:@a", heavy) + stored("k:@a", 256 - heavy)
    assert bool(learn_groups(replace(traffic, weighed=weighed), NO_GROUPS)) == learns
