"""Strong buckets with real nodes: revisions, atomic batches, and retries that count once."""

from __future__ import annotations

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.parse import quote
from urllib.request import urlopen

import pytest
from conftest import LocalCluster
from relay import relay_to

from annulus import (
    AnnulusError,
    AsyncClient,
    Bucket,
    Check,
    Client,
    ConditionFailedError,
    Delete,
    Get,
    Increment,
    OutcomeUnknownError,
    Put,
    explaining,
)


def strong(client: Client, name: str) -> Bucket:
    bucket = client.bucket(name)
    bucket.declare(consistency="strong")
    return bucket


def test_context_and_condition_must_both_hold(client: Client) -> None:
    bucket = strong(client, "both")
    stale = bucket.write("k", 1, context="0", if_absent=True)
    latest = bucket.write("k", 2, context=stale.context, if_match="*")
    for context, etag in [(stale.context, "*"), (stale.context, latest.etag), (latest.context, stale.etag), ("0", "*")]:
        with pytest.raises(ConditionFailedError):
            bucket.put("k", 3, context=context, if_match=etag)
        with pytest.raises(ConditionFailedError):
            bucket.delete("k", context=context, if_match=etag)
    bucket.delete("k", context=latest.context, if_match=latest.etag)
    with pytest.raises(ConditionFailedError):
        bucket.put("k", 3, context=latest.context, if_absent=True)
    with pytest.raises(ConditionFailedError):
        bucket.put("k", 3, context="0", if_match="*")
    assert bucket.get("k") is None


def test_revisions_rise_and_contexts_are_conditions(client: Client) -> None:
    bucket = strong(client, "revisions")
    absent = bucket.read("k")
    assert (absent.value, absent.revision) == (None, None)
    first = bucket.write("k", 1, context=absent.context)
    second = bucket.write("k", 2, if_match=first.etag)
    assert first.revision and second.revision and second.revision > first.revision
    entry = bucket.read("k")
    assert (entry.value, entry.revision, entry.etag, entry.is_stale) == (2, second.revision, second.etag, False)
    for outdated in (absent.context, first.context):
        with pytest.raises(ConditionFailedError):
            bucket.put("k", 3, context=outdated)
    bucket.put("k", 4, context=bucket.delete("k", context=entry.context))
    assert bucket.read("k", stale=True).is_stale


def test_other_calls_work_in_a_strong_bucket(client: Client) -> None:
    bucket = strong(client, "ordinary")
    bucket.put_many({"a": 1, "b": 2})
    assert bucket.get_many(["a", "b", "c"]) == {"a": 1, "b": 2}
    for key, entry in bucket.read_many(["a", "c"]).items():
        single = bucket.read(key)
        assert (entry.context, entry.etag, entry.revision) == (single.context, single.etag, single.revision)
    assert (bucket.touch("a", ttl="1h"), bucket.touch("c", ttl="1h")) == (True, False)
    expires = bucket.read("a").expires
    bucket.update("a", lambda n: n + 1)
    assert expires and bucket.read("a").expires == expires
    mine = client.session().bucket("ordinary")
    mine.put("b", mine.get("b") + 1)
    mine.delete("b")
    assert (list(bucket.keys()), bucket.clear()) == (["a"], 1)


def test_declaration_can_be_sent_back(client: Client) -> None:
    bucket = strong(client, "declared")
    [found] = [one for one in client.buckets() if one["bucket"] == "declared"]
    assert (found["consistency"], found["survives"]) == ("strong", "node")
    bucket.declare(**found)
    assert found in client.buckets()
    groups = client.groups()
    assert groups and groups.held == groups.all > 0 and groups.closed == 0
    assert client.bucket("not-strong").group("k") is None


def test_requests_go_to_the_first_owner_of_the_group(cluster: LocalCluster, client: Client) -> None:
    bucket = strong(client, "routed")
    urls = {node["name"]: f"http://{node['http']}" for node in client.nodes()}
    for key in ["eve", "{eve}/cart", "{}/{mia}/{cart}", "{eve", "{{a}}", *(f"{n}/{{{n}é}}" for n in range(10))]:
        with urlopen(f"{cluster.urls[0]}/v1/ring/routed/{quote(key)}") as answer:
            location = json.load(answer)
        with explaining() as timings:
            bucket.get(key)
        assert timings[0].url == urls[location["owners"][0]], key
        group = bucket.group(key)
        assert group and group.number == location["group"]["number"]


def test_contended_updates_are_exact(cluster: LocalCluster, client: Client) -> None:
    bucket = strong(client, "contended")

    def in_thread(url: str) -> list[int]:
        with Client(url, timeout=60) as own:
            return [own.bucket("contended").update("k", lambda n: (n or 0) + 1) for _ in range(10)]

    async def in_tasks() -> list[int]:
        async with AsyncClient(cluster.urls, timeout=60) as own:
            updates = [own.bucket("contended").update("k", lambda n: (n or 0) + 1) for _ in range(10)]
            return list(await asyncio.gather(*updates))

    with ThreadPoolExecutor(3) as pool:
        others = pool.map(in_thread, cluster.urls)
        results = asyncio.run(in_tasks()) + [n for some in others for n in some]
    assert (sorted(results), bucket.get("k")) == (list(range(1, 41)), 40)


def test_atomic_batch_does_all_or_nothing(client: Client) -> None:
    bucket = strong(client, "atomic")
    a, b = bucket.atomic([Put("{t}/a", {"n": 1}, if_absent=True), Put(b"{t}/\xff", b"\0", ttl="1h", meta={"m": "x"})])
    assert a.revision and a.revision == b.revision
    with pytest.raises(ConditionFailedError) as failed:
        bucket.atomic([Delete("{t}/a"), Check(b"{t}/\xff", if_absent=True)])
    assert (failed.value.line, failed.value.outcome) == (2, "none")
    found = bucket.atomic([Get("{t}/a"), Get(b"{t}/\xff"), Get("{t}/c")])
    assert [(one.value, one.revision) for one in found] == [({"n": 1}, a.revision), (b"\0", a.revision), (None, None)]
    assert found[1].expires
    bucket.atomic([Delete("{t}/a", if_match=a.etag), Check(b"{t}/\xff", if_match=b.etag)])
    assert list(bucket.keys()) == [b"{t}/\xff"]
    for invalid in [[Put("{t}/a", 1), Put("{u}/a", 1)], [Put("k", 1)] * 2, [Put(f"{{t}}{n}", 1) for n in range(101)]]:
        with pytest.raises(AnnulusError) as refused:
            bucket.atomic(invalid)
        assert (refused.value.status, refused.value.outcome) == (400, "none")
    with pytest.raises(AnnulusError, match="not strong"):
        client.bucket("not-strong").atomic([Put("k", 1)])


def test_feed_has_revisions_and_whole_tokens(client: Client) -> None:
    bucket = strong(client, "followed")
    bucket.put("{t}/old", 0)
    with bucket.changes("beginning", timeout=1) as changes:
        # An event may come again, with the same ID.
        assert list({change.id: change.key for change in changes}.values()) == ["{t}/old"]
        written, _ = bucket.atomic([Put("{t}/new", 1), Delete("{t}/old")])
        seen = {change.key: (change.value, change.revision) for change in changes}
        assert seen == {"{t}/new": (1, written.revision), "{t}/old": (None, written.revision)}
        assert changes.is_whole


def test_retry_after_a_lost_answer_counts_once(cluster: LocalCluster, client: Client) -> None:
    client.counters("once").declare(consistency="strong")
    strong(client, "once-values")
    with relay_to(cluster.urls[0]) as relay, Client(relay.url, discover=False) as unlucky:
        counters, values = unlucky.counters("once"), unlucky.bucket("once-values")
        for total in (1, 2):  # At first, the client does not know that the bucket is strong.
            relay.lose_answer()
            assert counters.increment("k") == total
        relay.lose_answer()
        assert [result.value for result in counters.atomic([Increment("k", 5), Increment("{k}/b")])] == [7, 1]
        relay.lose_answer()
        assert values.update("k", lambda n: (n or 0) + 1) == 1
        relay.lose_answer(meanwhile=lambda: client.bucket("once-values").delete("k"))
        with pytest.raises(ConditionFailedError):
            values.put("k", 2, if_absent=True)
        assert len(relay.writes) == 10
        assert all(b"idempotency-ttl: 40s" in write for write in relay.writes)
    assert client.counters("once").get("k") == 7


def test_own_idempotency_key_holds_for_later_calls(client: Client) -> None:
    counters = client.counters("own-key")
    counters.declare(consistency="strong")
    assert [counters.increment("k", idempotency_key="order-17") for _ in range(2)] == [1, 1]
    with pytest.raises(AnnulusError) as reused:
        counters.increment("k", 2, idempotency_key="order-17")
    assert reused.value.status == 422
    for invalid in ("", "a b", "a\r\nb", "x" * 256):
        with pytest.raises(ValueError, match="idempotency key"):
            counters.increment("k", idempotency_key=invalid)


def test_eventual_increment_is_not_repeated(cluster: LocalCluster, client: Client) -> None:
    direct = client.counters("redeclared")
    direct.declare(consistency="strong")
    with relay_to(cluster.urls[0]) as relay, Client(relay.url, discover=False) as unlucky:
        counters = unlucky.counters("redeclared")
        counters.get("k")  # From now on, this client takes the bucket for strong.
        direct.undeclare()
        direct.declare()
        for total in (1, 2):
            relay.lose_answer()
            with pytest.raises(OutcomeUnknownError):
                counters.increment("k")
            assert direct.get("k") == total
        assert [b"idempotency-key" in write for write in relay.writes] == [True, False]


@pytest.mark.parametrize("consistency", ["eventual", "strong"])
def test_declaration_is_read_and_a_delete_says_what_it_found(client: Client, consistency: Any) -> None:
    bucket = client.bucket(f"present-{consistency}")
    assert bucket.declaration() is None
    bucket.declare(consistency=consistency, ttl="1h")
    assert bucket.declaration() in client.buckets()
    bucket.put("k", 1)
    assert (bucket.delete_if_present("k"), bucket.delete_if_present("k"), bucket.get("k")) == (True, False, None)
