"""Explanations, the overview, the flight recorder and traces, with real nodes."""

from __future__ import annotations

import asyncio
import json
import pickle
import threading
import time
from contextvars import ContextVar
from datetime import timedelta

import pytest
from conftest import LocalCluster

from annulus import AnnulusError, AsyncClient, BatchError, Client, ConditionFailedError, Step, explaining
from annulus._http import request_bytes
from annulus._tracing import steps_of

PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

LARGE = {f"k{number}": "x" * 20_000 for number in range(8)}
"""Needs several batches."""


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[dict[str, str]]:
    """The headers of all requests."""
    requests: list[dict[str, str]] = []

    def record(method: str, target: str, headers: dict[str, str], content: bytes) -> bytes:
        requests.append(headers)
        return request_bytes(method, target, headers, content)

    monkeypatch.setattr("annulus._route.request_bytes", record)
    return requests


@pytest.mark.parametrize("key", ["a/../b c?", b"\xff\x00"])
def test_explain_shows_the_siblings_at_each_owner(client: Client, key: str | bytes) -> None:
    bucket = client.bucket("explained")
    assert bucket.explain(key).siblings == 0
    context = bucket.put(key, b"first", w="all")
    bucket.put(key, b"a", context=context, w="all")
    bucket.put(key, b"bb", context=context, w="all", ttl="1h")
    found = bucket.explain(key)
    assert (found.bucket, found.key, found.siblings, found.hints) == ("explained", key, 2, [])
    assert [owner.state for owner in found.owners] == ["current"] * 3
    lasting, expiring = sorted(found.owners[0].versions, key=lambda version: version.bytes)
    assert (lasting.bytes, lasting.state, lasting.expires) == (1, "live", None)
    assert expiring.expires and abs(expiring.expires - expiring.modified - timedelta(hours=1)) < timedelta(minutes=1)


def test_overview_and_explain_name_a_killed_node(client: Client, cluster: LocalCluster) -> None:
    client.bucket("explained").put("killed", 1, w="all")
    cluster.kill(3)
    end = time.monotonic() + 30
    while not (down := [item for item in client.overview().attention if item.kind == "node-down"]):
        assert time.monotonic() < end
        time.sleep(0.1)
    first, _, third = client.overview().nodes
    assert (down[0].severity, down[0].nodes, third.report) == ("critical", [third.name], None)
    assert first.report and first.report.unreached == [third.name] and first.report.storage.free_bytes > 0
    availability = client.overview().availability
    assert availability
    (undeclared,) = [each for each in availability.affected if each.undeclared]
    assert (undeclared.unwritable, undeclared.fewest_copies) == (0, 2)
    assert ("node-down", [third.name]) in [(event.kind, event.nodes) for event in client.events()]
    assert (client.history().missing, client.history(first.name).missing) == ([third.name], [])
    assert any(size.bucket == "explained" and size.keys > 0 for size in client.bucket_sizes())
    owners = client.bucket("explained").explain("killed").owners
    assert [owner.node for owner in owners if owner.state == "unreachable"] == [third.name]


def test_recording_has_events_but_no_values(cluster: LocalCluster) -> None:
    with Client(cluster.urls[1], discover=False) as client:
        client.bucket("explained").put("recorded", "a secret")
        text = client.recording()
        assert {json.loads(line)["node"] for line in text.splitlines()} == {client.overview().node}
    assert '"what":"put"' in text and "a secret" not in text


def test_failed_request_has_steps_and_an_id(client: Client) -> None:
    bucket = client.session().bucket("explained")
    with explaining() as outer:
        bucket.put("taken", 1, w="all")
        with explaining() as inner, pytest.raises(ConditionFailedError) as caught:
            bucket.put("taken", 2, if_absent=True)
    bucket.get("taken")
    assert [timing.status for timing in outer] == [204, 412] and inner == outer[1:]
    assert (inner[0].operation, inner[0].steps[0].name) == ("put explained/taken", "total")
    assert any(step.depth > 0 and step.start_ms > 0 for step in outer[0].steps)
    assert caught.value.request_id == inner[0].request_id != outer[0].request_id
    assert pickle.loads(pickle.dumps(caught.value)).request_id == inner[0].request_id


def test_errors_of_a_batch_have_its_id(client: Client) -> None:
    with explaining() as timings, pytest.raises(BatchError) as caught:
        client.bucket("explained").put_many({"fine": 1, "k" * 2000: 2})
    (error,) = caught.value.errors.values()
    assert error.request_id and error.request_id == timings[0].request_id


def test_error_without_an_answer_has_no_id(client: Client) -> None:
    with explaining() as timings, pytest.raises(AnnulusError) as caught:
        client.bucket("explained").get("k", timeout=0)
    assert (caught.value.request_id, timings) == (None, [])


def test_other_threads_are_not_explained(client: Client) -> None:
    bucket, has_begun = client.bucket("explained"), threading.Event()
    other = threading.Thread(target=lambda: has_begun.wait() and bucket.get("other"))
    other.start()
    with explaining() as timings:
        has_begun.set()
        other.join()
    assert timings == []


def test_async_client_explains_each_task_by_itself(cluster: LocalCluster, sent: list[dict[str, str]]) -> None:
    async def main() -> None:
        async with AsyncClient(cluster.urls, discover=False, trace=lambda to: to.update(traceparent=PARENT)) as client:
            bucket = client.bucket("explained")

            async def operations(key: str) -> set[str]:
                with explaining() as timings:
                    await bucket.put(key, 1, w="all")
                    later = asyncio.create_task(bucket.get(key))
                await later
                return {timing.operation for timing in timings}

            found = await asyncio.gather(operations("a"), operations("b"))
            assert list(found) == [{"put explained/a"}, {"put explained/b"}]
            assert (await bucket.explain("a")).siblings == 1
            assert len((await client.overview()).nodes) == 3
            assert (await client.recording()).endswith("}\n")

    asyncio.run(main())
    assert {headers["traceparent"] for headers in sent} == {PARENT}


def test_threads_of_a_batch_have_the_callers_trace(cluster: LocalCluster, sent: list[dict[str, str]]) -> None:
    span: ContextVar[str] = ContextVar("span", default="")

    def inject(headers: dict[str, str]) -> None:
        headers.update(traceparent=span.get(), tracestate=span.get() and "a=b", baggage="user=mia")

    with Client(cluster.urls[0], discover=False, trace=inject) as client:
        client.bucket("traced").get("k")
        assert "traceparent" not in sent.pop()
        span.set(PARENT)
        with explaining() as timings:
            client.bucket("traced").put_many(LARGE)
    assert len(timings) == len(sent) > 1
    assert {(one["traceparent"], one["tracestate"], one.get("baggage")) for one in sent} == {(PARENT, "a=b", None)}


@pytest.mark.parametrize("parent", [f"{PARENT}\r\nx: y", "ü", 7])
def test_invalid_trace_does_not_fail_a_request(
    cluster: LocalCluster, sent: list[dict[str, str]], caplog: pytest.LogCaptureFixture, parent: str
) -> None:
    with Client(cluster.urls[0], discover=False, trace=lambda headers: headers.update(traceparent=parent)) as client:
        client.bucket("traced").put("k", 1)
    assert "traceparent" not in sent[0] and "without a trace" in caplog.text


def test_steps_of_a_proxy_do_no_harm() -> None:
    header = 'cdn;desc="a, b", total;dur=2.5, n3;dur=1.100;desc="a=b";start=0.050;depth=2, edge;dur=x;depth=inf'
    assert steps_of(header) == [
        Step("total", "", 0, 2.5, 0),
        Step("n3", "a=b", 0.05, 1.1, 2),
        Step("edge", "", 0, 0, 0),
    ]
    assert steps_of("") == []


def test_init_leaves_a_formed_cluster_alone(client: Client) -> None:
    assert client.init(5) == [node.name for node in client.overview().nodes]
