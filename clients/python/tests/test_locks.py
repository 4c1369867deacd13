"""Locks with real nodes: one holder at a time, also while nodes, networks and holders fail."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import LocalCluster
from relay import relay_to

from annulus import AnnulusError, AsyncClient, Bucket, Client, LockLostError, LockTimeoutError


@pytest.fixture
def locks(client: Client) -> Bucket:
    bucket = client.bucket("locks")
    bucket.declare(consistency="strong")
    return bucket


def test_holders_take_turns_with_rising_tokens(cluster: LocalCluster, locks: Bucket) -> None:
    events: list[int] = []

    def in_thread(_: int) -> None:
        with locks.lock("turns", ttl=30) as lock:
            events.append(lock.token)
            time.sleep(0.02)
            events.append(lock.token)
        assert not lock.is_held and not lock.lost.is_set()

    async def in_task() -> None:
        async with AsyncClient(cluster.urls) as own, own.bucket("locks").lock("turns", ttl=30) as lock:
            events.append(lock.token)
            await asyncio.sleep(0.02)
            events.append(lock.token)

    async def in_tasks() -> None:
        await asyncio.gather(*(in_task() for _ in range(4)))

    with ThreadPoolExecutor(4) as pool:
        threads = pool.map(in_thread, range(8))
        asyncio.run(in_tasks())
        list(threads)
    assert events == sorted(events) and len(set(events)) == 12
    assert locks.get("turns") is None


def test_wait_ends_at_the_timeout(locks: Bucket) -> None:
    with locks.lock("busy", ttl=30, timeout=0):
        for timeout in (0, 0.3):
            start = time.monotonic()
            with pytest.raises(LockTimeoutError, match="another holder"):
                locks.lock("busy", ttl=30, timeout=timeout).acquire()
            assert timeout <= time.monotonic() - start < 5


def test_eventual_bucket_is_refused(client: Client) -> None:
    with pytest.raises(AnnulusError, match="not strong"):
        client.bucket("no-locks").lock("k", ttl=5).acquire()
    assert client.bucket("no-locks").get("k") is None


def test_lock_is_renewed_while_its_leader_is_killed(cluster: LocalCluster, client: Client, locks: Bucket) -> None:
    with locks.lock("election", ttl=8) as lock:
        start, group = time.monotonic(), locks.group("election")
        [url] = [f"http://{node['http']}" for node in client.nodes() if group and node["name"] == group.leader]
        time.sleep(2.3)  # Until just before the renewal.
        cluster.kill(cluster.urls.index(url) + 1)
        with pytest.raises(LockTimeoutError):
            locks.lock("election", ttl=8, timeout=start + 9 - time.monotonic()).acquire()
        assert lock.is_held


def test_frozen_holder_learns_that_it_has_lost(cluster: LocalCluster, locks: Bucket) -> None:
    program = f"""
import annulus
try:
    with annulus.Client({cluster.urls}).bucket("locks").lock("frozen", ttl=2) as lock:
        print(lock.token, flush=True)
        input()
        print(lock.is_held, lock.lost.wait(5))
except annulus.LockLostError:
    print("lost")
"""
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", program], stdin=pipe, stdout=pipe, text=True) as holder:
        try:
            assert holder.stdout
            token = int(holder.stdout.readline())
            holder.send_signal(signal.SIGSTOP)
            with locks.lock("frozen", ttl=30, timeout=30) as lock:
                holder.send_signal(signal.SIGCONT)
                assert holder.communicate("\n", 30)[0] == "False True\nlost\n"
                assert lock.token > token
        finally:
            holder.kill()


def test_holder_without_nodes_tries_until_the_ttl_is_over(cluster: LocalCluster, locks: Bucket) -> None:
    told = threading.Event()
    with relay_to(cluster.urls[0]) as relay, Client(relay.url, discover=False) as far:
        lock = far.bucket("locks").lock("cut", ttl=3, on_lost=told.set).acquire()
        relay.is_cut = True
        time.sleep(1.6)
        relay.is_cut = False
        assert not told.wait(1.6)
        relay.is_cut = True
        assert told.wait(4) and not lock.is_held
        with pytest.raises(LockLostError, match="not renewed"):
            lock.release()


def test_late_answer_does_not_give_a_lock_that_has_ended(cluster: LocalCluster, locks: Bucket) -> None:
    with relay_to(cluster.urls[0]) as relay, Client(relay.url, discover=False, timeout=60) as slow:
        relay.delay_answer(3)
        with ThreadPoolExecutor(1) as pool:
            waiter = pool.submit(slow.bucket("locks").lock("late", ttl=1, timeout=0).acquire)
            while locks.get("late") is None:
                time.sleep(0.02)
            with locks.lock("late", ttl=30, timeout=30), pytest.raises(LockTimeoutError):
                waiter.result()


def test_lost_answers_leave_no_lock_behind(cluster: LocalCluster, locks: Bucket) -> None:
    with relay_to(cluster.urls[0]) as relay, Client(relay.url, discover=False) as unlucky:
        relay.lose_answer()
        with unlucky.bucket("locks").lock("unlucky", ttl=6, timeout=0):
            is_renewed = threading.Event()
            relay.lose_answer(meanwhile=lambda: (is_renewed.set(), time.sleep(1)))  # type: ignore[func-returns-value]
            assert is_renewed.wait(5)
    assert locks.get("unlucky") is None


def test_async_holder_learns_that_its_key_was_deleted(cluster: LocalCluster, locks: Bucket) -> None:
    async def main() -> None:
        async with AsyncClient(cluster.urls) as own, own.bucket("locks").lock("deleted", ttl=3) as lock:
            await asyncio.sleep(1.2)
            await own.bucket("locks").delete("deleted")
            await asyncio.wait_for(lock.lost.wait(), 5)

    with pytest.raises(LockLostError, match="changed or deleted"):
        asyncio.run(main())
