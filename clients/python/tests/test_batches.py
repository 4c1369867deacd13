"""The timeout of a call about many keys limits each request. Without a network, and with a clock of the tests' own."""

from __future__ import annotations

import asyncio
import json
import threading
import time
from collections.abc import Callable
from typing import Any

import pytest

from annulus import AsyncClient, BatchError, Client, _async_pool, _pool
from annulus._cluster import MAX_TOGETHER, Attempt, Pause, Plan, Together, Turn
from annulus._http import ConnectError, Response, TimedOutError, TransportError

ROWS = {f"row/{number}": {"number": number} for number in range(20_000)}
STORED = {"status": 204, "context": "c"}


def answer(step: Attempt, result: Callable[[int], dict[str, Any]] = lambda _: STORED) -> Response:
    lines = [json.dumps(result(number)) for number in range(step.content.count(b"\n"))]
    return Response(200, {}, "\n".join(lines).encode())


class World(Client):
    """Carries out one request after the other. `node` returns how many seconds it takes, and its reply."""

    def __init__(self, node: Callable[[Attempt], tuple[float, Response | TransportError]]) -> None:
        super().__init__("http://a,http://b,http://c", discover=False)
        self.time = 0.0
        self.node = node
        self._cluster.now = self._cluster.nodes._now = lambda: self.time

    def _run(self, plan: Plan[Any]) -> Any:
        result: object = None
        while True:
            try:
                step = plan.send(result)
            except StopIteration as stop:
                return stop.value
            result = isinstance(step, Turn)
            if isinstance(step, Pause):
                self.time += step.seconds
            elif isinstance(step, Together):
                result = [self._run(each) for each in step.plans]
            elif isinstance(step, Attempt):
                seconds, reply = self.node(step)
                self.time += min(seconds, step.timeout)
                result = reply if seconds <= step.timeout else TimedOutError("")

    def failures(self) -> list[str | None]:
        with pytest.raises(BatchError) as caught:
            self.bucket("b").put_many(ROWS)
        return [error.outcome for error in caught.value.errors.values()]


def test_slow_cluster_gets_all_keys() -> None:
    world = World(lambda step: (6, answer(step)))
    world.bucket("b").put_many(ROWS)
    world.bucket("b").delete_many(ROWS)
    assert world.time > 300
    world = World(lambda step: (2, answer(step, lambda _: {"status": 200, "context": "c", "value": "MQ=="})))
    assert len(world.bucket("b").get_many(ROWS)) == len(ROWS)


def test_call_ends_after_one_timeout_if_no_node_can_be_reached() -> None:
    world = World(lambda _: (0, ConnectError("refused")))
    assert world.failures() == ["none"] * len(ROWS)
    assert world.time <= 10


def test_call_ends_after_two_timeouts_if_all_nodes_hang() -> None:
    world = World(lambda step: (60, answer(step)))
    outcomes = world.failures()
    assert len(outcomes) == len(ROWS) and 0 < outcomes.count("unknown") < 1200
    assert world.time <= 20


def test_one_request_that_hangs_does_not_end_the_call() -> None:
    times = iter([60.0])
    outcomes = World(lambda step: (next(times, 1), answer(step))).failures()
    assert set(outcomes) == {"unknown"} and len(outcomes) < 600


def test_keys_that_always_fail_do_not_hold_up_the_others() -> None:
    busy = {"status": 503, "problem": {"title": "t", "outcome": "none"}}
    world = World(lambda step: (0.5, answer(step, lambda line: busy if line == 0 else STORED)))
    assert world.failures() == ["none"]
    assert world.time < 60


def test_both_clients_start_the_time_of_a_request_when_it_is_its_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    limits: list[float] = []
    # A thread that waits for its turn compares its deadline with the real clock.
    now = int(time.monotonic()) + 3600

    def pass_time() -> None:
        nonlocal now
        now += 20

    # The clock moves only while all threads wait for an answer, so their order does not matter.
    answers = threading.Barrier(MAX_TOGETHER, pass_time, timeout=60)

    def request(_: object, step: Attempt) -> Response:
        limits.append(step.timeout)
        answers.wait()
        return answer(step)

    async def request_async(_: object, step: Attempt) -> Response:
        limits.append(step.timeout)
        pass_time()
        return answer(step)

    monkeypatch.setattr(_pool.Pool, "request", request)
    monkeypatch.setattr(_async_pool.Pool, "request", request_async)
    client, async_client = Client("http://a", discover=False), AsyncClient("http://a", discover=False)
    client._cluster.now = async_client._cluster.now = lambda: now
    client.bucket("b").put_many(ROWS, timeout=30)
    asyncio.run(async_client.bucket("b").put_many(ROWS, timeout=30))
    assert limits == [30] * (2 * 5 * MAX_TOGETHER)


def test_an_exception_in_another_thread_reaches_the_caller(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise its keys would count as not sent, although a node may have stored them."""
    caller, has_failed = threading.current_thread(), threading.Event()

    def request(_: object, step: Attempt) -> Response:
        if threading.current_thread() is not caller:
            has_failed.set()
            raise MemoryError
        assert has_failed.wait(60)
        return answer(step)

    monkeypatch.setattr(_pool.Pool, "request", request)
    with pytest.raises(MemoryError):
        Client("http://a", discover=False).bucket("b").put_many(ROWS)


def test_the_async_client_sends_nothing_after_an_exception(monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[Attempt] = []

    async def request(_: object, step: Attempt) -> Response:
        sent.append(step)
        await asyncio.sleep(0)
        if step is sent[0]:
            raise MemoryError
        return answer(step)

    async def main() -> None:
        with pytest.raises(MemoryError):
            await AsyncClient("http://a", discover=False).bucket("b").put_many(ROWS)
        before = len(sent)
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)
        assert len(sent) == before

    monkeypatch.setattr(_async_pool.Pool, "request", request)
    asyncio.run(main())
