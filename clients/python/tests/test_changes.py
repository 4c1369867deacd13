"""Following the changes of a bucket, with real nodes.

A feed may repeat or lack a write that is still on its way to a replica. So tests of exact events use `w="all"`.
"""

from __future__ import annotations

import asyncio
import threading
import time
from itertools import islice
from typing import Any

import pytest
from conftest import LocalCluster

from annulus import AnnulusError, AsyncClient, Bucket, Client, TokenTooOldError


def seen(bucket: Bucket, **options: Any) -> list[tuple[Any, Any]]:
    """All changes until now."""
    return [(change.key, change.value) for change in bucket.changes(timeout=0, **options)]


def test_changes_begin_when_they_are_asked_for(client: Client) -> None:
    bucket = client.bucket("feed-now")
    bucket.put("before", 0, w="all")
    changes = bucket.changes(timeout=5)
    bucket.put("a", {"n": 1}, ttl="1h")
    first = next(changes)
    assert (first.key, first.value, first.expires is not None) == ("a", {"n": 1}, True)
    bucket.put("b", "x")
    bucket.delete("a", context=first.context)
    assert [(change.key, change.is_deleted, change.reason) for change in (next(changes), next(changes))] == [
        ("b", False, None),
        ("a", True, "deleted"),
    ]


def test_reader_continues_after_its_token(client: Client) -> None:
    bucket = client.bucket("feed-token")
    bucket.put_many({f"k{number:04}": number for number in range(1500)}, w="all")
    changes = bucket.changes("beginning", timeout=0)
    assert dict(seen(bucket, since="beginning")) == {change.key: change.value for change in changes}
    assert len(seen(bucket, since=0, prefix="k00")) == 100
    assert sorted(seen(bucket, since=0, part="1/2") + seen(bucket, since=0, part="2/2"))[:2] == [
        ("k0000", 0),
        ("k0001", 1),
    ]
    bucket.put("k0001", "new", w="all")
    assert seen(bucket, since=changes.token) == [("k0001", "new")]
    assert [change.key for change in changes] == ["k0001"], "the same reader can continue, too"


def test_consumer_continues_where_it_stopped(cluster: LocalCluster, client: Client) -> None:
    bucket = client.bucket("feed-consumer")
    bucket.put("a", 1, w="all")
    assert seen(bucket, consumer="search") == [("a", 1)]
    bucket.put("b", 2, w="all")
    cluster.kill(1)
    with Client(cluster.urls[1:]).bucket("feed-consumer").changes(consumer="search", timeout=0) as changes:
        # After a failure, changes may be repeated.
        assert [change.key for change in changes][-1] == "b"
    assert seen(bucket, consumer="search") == []
    with pytest.raises(ValueError, match="follows bucket 'feed-consumer'"):
        client.bucket("other").changes(consumer="search")
    client.delete_consumer("search")
    client.delete_consumer("search")
    assert client.consumers() == []
    assert seen(bucket, consumer="search", since="now") == []


def test_change_that_was_not_processed_comes_again(client: Client) -> None:
    bucket = client.bucket("feed-stopped")
    bucket.put("a", 1, w="all")
    with pytest.raises(ZeroDivisionError), bucket.changes(consumer="stopped") as changes:
        next(changes)
        raise ZeroDivisionError
    with bucket.changes(consumer="stopped") as changes:
        for change in changes:
            assert change.key == "a"
            break
    assert next(changes, None) is None
    assert seen(bucket, consumer="stopped") == []


def test_reader_that_stops_early_misses_no_change_of_several_nodes(client: Client) -> None:
    bucket = client.bucket("feed-shares")
    bucket.declare(n=1)
    bucket.changes(consumer="shares", since="now").close()
    bucket.put_many({f"k{number}": number for number in range(500)})
    found: set[Any] = set()
    for _ in range(50):
        with bucket.changes(consumer="shares", timeout=0) as changes:
            found.update(change.value for change in islice(changes, 50))
    assert found == set(range(500)) and seen(bucket, consumer="shares") == []


def test_reader_survives_a_killed_node(cluster: LocalCluster, client: Client) -> None:
    bucket = client.bucket("feed-killed")
    found: list[Any] = []
    with bucket.changes() as changes:
        thread = threading.Thread(target=lambda: found.extend(change.value for change in changes))
        thread.start()
        for number in range(60):
            if number == 20:
                cluster.kill(2)
            bucket.put(f"k{number}", number, idempotent=True)
        end = time.monotonic() + 30
        while len(set(found)) < 60 and time.monotonic() < end:
            time.sleep(0.05)
    thread.join(timeout=2)
    assert not thread.is_alive(), "close() ends the iteration of another thread"
    assert set(found) == set(range(60))


def test_old_token_says_what_to_do(client: Client) -> None:
    bucket = client.bucket("feed-old")
    token = bucket.changes().token
    bucket.declare(n=2)  # A bucket without keys does not move, so its tokens are no longer valid.
    with pytest.raises(TokenTooOldError, match='since="beginning"'):
        seen(bucket, since=token)
    with pytest.raises(AnnulusError, match="token"):
        seen(bucket, since="nonsense")


def test_changes_of_counters_sets_and_maps(client: Client) -> None:
    counters = client.counters("feed-counters")
    counters.declare()
    assert [counters.increment("k", 5, w="all"), counters.increment("k", -2, w="all")] == [5, 3]
    assert [change.value for change in counters.changes(0, timeout=0)] == [3]


def test_async_changes(cluster: LocalCluster) -> None:
    async def use() -> None:
        async with AsyncClient(cluster.urls) as client:
            bucket = client.bucket("feed-async")
            async with bucket.changes(timeout=5) as changes:
                await bucket.put("a", 1, w="all")
                async for change in changes:
                    assert (change.key, change.value) == ("a", 1)
                    break
                waiting = asyncio.ensure_future(changes.__anext__())
                await asyncio.sleep(0.1)
                waiting.cancel()
                await bucket.put("b", 2, w="all")
                assert (await changes.__anext__()).key == "b"
            assert [change.key async for change in bucket.changes("beginning", timeout=0)] == ["a", "b"]

    asyncio.run(use())


def test_clear_empties_a_bucket(client: Client) -> None:
    bucket, sets = client.bucket("cleared"), client.sets("cleared-sets")
    bucket.put_many({f"k{number}": number for number in range(2500)})
    begin = time.monotonic()
    assert bucket.clear() == 2500
    print(f"{2500 / (time.monotonic() - begin):.0f} keys/s")
    assert list(bucket.keys()) == [] and bucket.clear() == 0
    sets.declare()
    sets.add("k", "red")
    assert sets.clear() == 1 and sets.get("k") == set()


def test_update_keeps_the_expiry(client: Client) -> None:
    bucket = client.bucket("expiring")
    bucket.declare(ttl="2h")
    bucket.put("lasting", 1, ttl="never")
    assert bucket.update("lasting", lambda n: n + 1) == 2 and bucket.read("lasting").expires is None
    bucket.put("k", 1, ttl="1h")
    before = bucket.read("k").expires
    bucket.update("k", lambda n: n + 1)
    after = bucket.read("k").expires
    assert before and after and abs((after - before).total_seconds()) <= 1


def test_touch_changes_the_expiry(client: Client) -> None:
    bucket = client.bucket("touched", union)
    bucket.put("k", ["a"], ttl="1h")
    before = bucket.read("k").expires
    assert not bucket.touch("missing", ttl="2h")
    assert bucket.touch("k", ttl="2h")
    later = bucket.read("k").expires
    assert before and later and 3500 < (later - before).total_seconds() < 3700
    assert bucket.touch("k", ttl="never") and bucket.read("k").expires is None and bucket.get("k") == ["a"]
    seen = bucket.read("k")
    bucket.put("k", ["b"], context=seen.context)
    bucket.put("k", ["c"], context=seen.context)
    assert bucket.touch("k", ttl="2h"), "siblings are merged"
    assert bucket.read("k").expires and bucket.get("k") == ["b", "c"]


def union(a: list[str], b: list[str]) -> list[str]:
    return sorted({*a, *b})
