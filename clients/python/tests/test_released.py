"""Calls that an earlier release accepted still work, with a warning. `cargo xtask released` also runs this file with
the library of `5e99e38`, to show that it accepted these calls."""

from __future__ import annotations

import asyncio
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from conftest import LocalCluster

import annulus
from annulus import AsyncClient, BatchError, Client

WARNINGS = [annulus.UsageWarning] if hasattr(annulus, "UsageWarning") else []
"""The library of `5e99e38` does not warn."""


@contextmanager
def warned(text: str) -> Iterator[None]:
    """The block causes a warning that names a line of this file."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        yield
    ours = [warning for warning in caught if warning.category in WARNINGS]
    assert bool(ours) == bool(WARNINGS)
    assert all(text in str(warning.message) and warning.filename == __file__ for warning in ours)


CALLS: dict[str, Callable[[Any], object]] = {
    "get-w": lambda bucket: bucket.get("k", w=1) == 1,
    "get-none": lambda bucket: bucket.get("k", ttl=None) == 1,
    "read": lambda bucket: bucket.read("k", durability="memory").value == 1,
    "put": lambda bucket: bucket.put("k", 2, r=1) and bucket.get("k") == 2,
    "delete": lambda bucket: bucket.delete("k", r=1) and bucket.get("k") is None,
    "keys-limit": lambda bucket: list(bucket.keys(limit=1)) == ["k", "l"],
    "keys-start": lambda bucket: list(bucket.keys(start="l")) == ["l"],
    "get_many": lambda bucket: bucket.get_many(["k"], w=1) == {"k": 1},
    "put_many-r": lambda bucket: bucket.put_many({"k": 2}, r=1) or bucket.get("k") == 2,
    "put_many-meta": lambda bucket: bucket.put_many({"k": 2}, meta={"a": "b"}) or bucket.read("k").versions[0].meta,
    "delete_many": lambda bucket: bucket.delete_many(["k"], r=1) or bucket.get("k") is None,
    "declare": lambda bucket: bucket.declare(bucket=bucket.name, timeout=5) is None,
}


@pytest.mark.parametrize("name", CALLS)
def test_option_of_another_call_is_accepted(client: Client, name: str) -> None:
    bucket = client.bucket(f"released-{name}")
    bucket.put_many({"k": 1, "l": 1})
    with warned("has no option"):
        assert CALLS[name](bucket)


def test_condition_of_a_batch_protects_values(client: Client) -> None:
    bucket: Any = client.bucket("released-condition")
    bucket.put("old", 1)
    with warned("'if_none_match'"), pytest.raises(BatchError):
        bucket.put_many({"old": 2, "new": 2}, if_none_match="*")
    assert bucket.get_many(["old", "new"]) == {"old": 1, "new": 2}


def test_counters_sets_and_maps_accept_the_options_of_reads_and_writes(client: Client) -> None:
    buckets: list[Any] = [client.counters("released-c"), client.sets("released-s"), client.maps("released-m")]
    counters, sets, maps = buckets
    for bucket in buckets:
        bucket.declare()
    options = {"r": "all", "w": "all"}
    with warned("has no option"):
        counters.increment("k", **options)
        sets.add("k", "red", **options)
        sets.remove("k", "blue", **options)
        maps.set("k", "name", "Mia", **options)
        maps.unset("k", "city", **options)
        assert [bucket.get("k", **options) for bucket in buckets] == [1, {"red"}, {"name": "Mia"}]


def test_keys_of_dictionaries_become_text(client: Client) -> None:
    bucket = client.bucket("released-names")
    with warned("JSON stores it as text"):
        bucket.put("put", {1: "x"})
    with warned("JSON stores it as text"):
        bucket.put_many({"many": {"a": [{None: 1}]}})
    with warned("JSON stores it as text"):
        bucket.update("update", lambda _: [({True: 1},)])
    expected = {"put": {"1": "x"}, "many": {"a": [{"null": 1}]}, "update": [[{"true": 1}]]}
    assert bucket.get_many(expected) == expected


def test_async_client_accepts_the_same(cluster: LocalCluster) -> None:
    async def use() -> None:
        async with AsyncClient(cluster.urls[0]) as client:
            bucket: Any = client.bucket("released-async")
            with warned("put() has no option 'r'"):
                await bucket.put("k", 1, r=1)
            with warned("JSON stores it as text"):
                await bucket.put("k", {1: "x"})
            with warned("get() has no option 'w'"):
                assert await bucket.get("k", w=1) == {"1": "x"}
            with warned("keys() has no option 'limit'"):
                assert [key async for key in bucket.keys(limit=1)] == ["k"]

    asyncio.run(use())
