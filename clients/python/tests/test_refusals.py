"""Each call refuses unknown options, and values that JSON would change, before it sends anything."""

from __future__ import annotations

import asyncio
import enum
import inspect
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Iterator
from datetime import date
from typing import Any

import pytest
from test_buckets import bucket_of, stored

from annulus import AsyncClient, Check, Client, Delete, Get, Increment, Put, Right
from annulus._async_pool import Pool as AsyncPool
from annulus._pool import Pool
from annulus._values import decode, encode
from annulus.testing import node


@pytest.fixture(params=[Client, AsyncClient])
def client(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Any:
    """A client that must not send a request."""
    for pool in (Pool, AsyncPool):
        monkeypatch.setattr(pool, "request", lambda _, step: pytest.fail(f"{step} was sent"))
    return request.param("http://node", discover=False)


def perform(result: Any) -> None:
    """Runs what a call has left for later."""

    async def finish() -> None:
        await (anext(result) if inspect.isasyncgen(result) else result)

    if inspect.iscoroutine(result) or inspect.isasyncgen(result):
        asyncio.run(finish())
    elif isinstance(result, Iterator):
        next(result)


def test_every_method_and_constructor_refuses_unknown_options(client: Any) -> None:
    owners = [client, client.bucket("b"), client.counters("c"), client.sets("s"), client.maps("m")]
    members = [getattr(owner, name) for owner in owners for name in dir(owner) if not name.startswith("_")]
    calls = [member for member in members if callable(member) and member.__name__ != "close"]
    assert len(calls) > 90
    calls += [type(client), Get, Check, Put, Delete, Increment, Right, node]
    for call in calls:
        for value in (1, None):
            with pytest.raises(TypeError, match=rf"{call.__name__}\(\) has no option 'mistake'"):
                call(mistake=value)


MISTAKES: dict[str, Callable[[Any], object]] = {
    r"put\(\) has no option 'tll'. Did you mean 'ttl'": lambda c: c.bucket("b").put("k", 1, tll=5),
    "'ifmatch'. Did you mean 'if_match'": lambda c: c.bucket("b").put("k", 1, ifmatch="e"),
    "'if_none_match'. Did you mean 'if_absent'": lambda c: c.bucket("b").put("k", 1, if_none_match="*"),
    "'ifNoneMatch'. Did you mean 'if_absent'": lambda _: Put("k", 1, ifNoneMatch="*"),  # type: ignore[call-arg]
    "'if_none_match'. For a condition": lambda c: c.bucket("b").put_many({"k": 1}, if_none_match="*"),
    "'if_match'. For a condition": lambda c: c.bucket("b").delete_many(["k"], if_match="e"),
    "no option 'meta'": lambda c: c.bucket("b").put_many({"k": 1}, meta={"a": "b"}),
    "no option 'w'. It has default, key, r,": lambda c: c.bucket("b").get("k", w=1),
    "no option 'r'": lambda c: c.counters("b").increment("k", r=1),
    "no option 'limit'": lambda c: c.bucket("b").keys(limit=1),
    "no option 'siblings'": lambda c: c.bucket("b").get_many(["k"], siblings="latest"),
    "no option 'timeout'": lambda c: c.bucket("b").declare(timeout=5),
    "Did you mean 'max_siblings'": lambda c: c.bucket("b").declare(maxSiblings=5),
    "Did you mean 'consumer'": lambda c: c.bucket("b").changes(consumr="c"),
    "'ca'. Did you mean 'verify'": lambda c: type(c)("a", ca="ca.pem"),
    "'ca'. Did you mean 'authority'": lambda c: c.put_link("l", "b", "a", ca="ca.pem"),
    "Did you mean 'requests'": lambda c: c.put_account("a", limits={"request": 1}),
    # Arguments that would be sent as something else.
    "a field must be str or bytes, not int": lambda c: c.maps("b").set("k", 7, "v"),
    "a field is not valid Unicode": lambda c: c.maps("b").unset("k", "\ud83d"),
    "a key is not valid Unicode": lambda c: c.bucket("b").put("\ud83d", 1),
    "a key must be str or bytes, not int": lambda c: c.bucket("b").put_many({7: 1}),
    "the prefix must be str or bytes, not NoneType": lambda c: c.bucket("b").keys(None),
    "the prefix must be str or bytes, not int": lambda c: c.bucket("b").changes(prefix=7),
    r"key of the type int \(at \['meta'\]\)": lambda c: c.bucket("b").atomic([Put("k", 1, meta=NUMBERED)]),
    r"key of the type int \(at \['regions'\]\)": lambda c: c.bucket("b").declare(regions={1: 3}),
    r"nan \(at \['n'\]\)": lambda c: c.bucket("b").configure(n=float("nan")),
    r"meta\['a'\] must be str, not int": lambda c: c.bucket("b").put("k", 1, meta={"a": 1}),
    r"meta\['b'\] must be str, not int": lambda c: c.bucket("b").atomic([Put("k", 1, meta=COUNTED)]),
    "meta must be a dictionary, not str": lambda c: c.bucket("b").put("k", 1, meta="a"),
    "content-type must be str, not int": lambda c: c.bucket("b").put("k", 1, content_type=5),
    "context must be str, not int": lambda c: c.bucket("b").put("k", 1, context=5),
    "values must be a dictionary, not list": lambda c: c.bucket("b").put_many(["ab"]),
    "lines must be a Line, .* not dict": lambda c: c.bucket("b").atomic([{"op": "get", "key": "k"}]),
    "rights must be a Right, not dict": lambda c: c.put_account("a", [{"bucket": "b"}]),
    "invalid duration True": lambda c: c.bucket("b").put("k", 1, ttl=True),
    "invalid duration datetime.date": lambda c: c.bucket("b").put("k", 1, ttl=date(2027, 1, 1)),
}
NUMBERED: Any = {1: "a"}
COUNTED: Any = {"b": 1}


@pytest.mark.parametrize("message", MISTAKES)
def test_mistake_is_explained(client: Any, message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        perform(MISTAKES[message](client))


@pytest.mark.parametrize("items", ["12", "", b"12", bytearray(b"12"), 12])
def test_one_key_is_no_list(client: Any, items: Any) -> None:
    bucket = client.bucket("b")
    for call in (bucket.get_many, bucket.read_many, bucket.delete_many, bucket.atomic):
        with pytest.raises(TypeError, match="must be a list"):
            perform(call(items))


@pytest.mark.parametrize("etag", [None, "", 5, b'"1"'])
def test_if_match_must_be_an_etag(client: Any, etag: Any) -> None:
    bucket = client.bucket("b")
    writes: list[Callable[[], object]] = [
        lambda: bucket.put("k", 1, if_match=etag),
        lambda: bucket.delete("k", if_match=etag),
        lambda: bucket.touch("k", ttl=5, if_match=etag),
        lambda: bucket.atomic([Put("k", 1, if_match=etag)]),
        lambda: client.put_account("a", if_match=etag),
    ]
    for write in writes:
        with pytest.raises(TypeError, match="if_match must be an ETag"):
            perform(write())


CIRCULAR: list[Any] = []
CIRCULAR.append(CIRCULAR)

REFUSED: dict[str, Any] = {
    r"key of the type int, so nothing was written\. Convert the keys to str": {1: "x"},
    r"key of the type NoneType \(at \['a'\]\[0\]\)": {"a": [{None: 1}]},
    r"key of the type bool \(at \[0\]\[0\]\)": [({True: 1},)],
    r"key of the type tuple": {(1, 2): 1},
    r"bytes \(at \['items'\]\[1\]\['photo'\]\).*key of their own": {"items": [1, {"photo": b"x"}]},
    r"bytes \(at \[0\]\)": [bytearray(1)],
    r"the type set \(at \['tags'\]\)": {"tags": {"a"}},
    r"the type date": date(2027, 1, 1),
    r"nan \(at \[0\]\)": [float("nan")],
    r"-inf": float("-inf"),
    r"the value is not valid Unicode": "\ud83d",
    r"not valid Unicode \(at \['text'\]\)": {"text": "\ud83d"},
    r"not valid Unicode \(at \['\\ud83d'\]\)": {"\ud83d": 1},
    r"Circular reference": CIRCULAR,
}


@pytest.mark.parametrize("message", REFUSED)
def test_value_is_refused_with_the_reason(client: Any, message: str) -> None:
    bucket, value = client.bucket("b"), REFUSED[message]
    writes: list[Callable[[], object]] = [
        lambda: bucket.put("k", value),
        lambda: bucket.write("k", value),
        lambda: bucket.put_many({"first": 1, "k": value}),
        lambda: bucket.atomic([Put("k", value)]),
    ]
    for write in writes:
        with pytest.raises((TypeError, ValueError), match=message):
            perform(write())


@pytest.mark.parametrize("message", REFUSED)
def test_update_refuses_the_same_values(message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        bucket_of(stored(1)).update("k", lambda _: REFUSED[message])


def test_subclasses_tuples_and_shared_members_are_stored() -> None:
    class Colour(str, enum.Enum):
        RED = "red"

    shared = [1]
    value = OrderedDict(twice=(shared, shared), counts=defaultdict(int, {Colour.RED: 2**70}), text="👍")
    assert decode(*encode(value)) == {"twice": [[1], [1]], "counts": {"red": 2**70}, "text": "👍"}
