"""Runs the example programs while a node is killed and started again, and checks what they promise."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from types import TracebackType
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import HTTPCookieProcessor, build_opener, urlopen

import pytest
from conftest import LocalCluster

from annulus import Bucket, Client

EXAMPLES = Path(__file__).parents[3] / "examples"
CART = Path(__file__).parents[1] / "examples" / "cart.py"


@pytest.fixture(autouse=True)
def environment(cluster: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ANNULUS_URL", cluster.urls[0])
    monkeypatch.setenv("DATABASE", str(tmp_path / "articles.db"))


class Example:
    """A running example. It is killed at the end."""

    def __init__(self, program: Path, *arguments: str) -> None:
        command = [sys.executable, str(program), *arguments]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        assert self.process.stdout
        self.output = self.process.stdout

    def url(self) -> str:
        """The address that a server prints first."""
        return self.output.readline().split()[-1]

    def __enter__(self) -> Example:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.process.kill()
        self.process.communicate()


def eventually(what: str, is_done: Callable[[], bool]) -> None:
    end = time.monotonic() + 60
    while not is_done():
        assert time.monotonic() < end, f"timed out waiting for {what}"
        time.sleep(0.05)


def await_cache(url: str, settings: Bucket) -> None:
    """Waits until the cache equals the bucket."""

    def cached(key: str | bytes) -> Any:
        try:
            with urlopen(f"{url}/{quote(key)}") as answer:
                return json.load(answer)
        except HTTPError:
            return None  # The change has not arrived yet.

    stored = settings.get_many(settings.keys())
    eventually("the cache", lambda: {key: cached(key) for key in stored} == stored)


def await_index(articles: Bucket) -> None:
    """Waits until the index has exactly the articles of the bucket."""

    def found() -> list[str]:
        command = [sys.executable, str(EXAMPLES / "search_index.py"), "an article"]
        return subprocess.run(command, text=True, capture_output=True).stdout.splitlines()

    eventually("the index", lambda: found() == list(articles.keys()))


def test_programs_keep_their_promises_while_a_node_restarts(cluster: LocalCluster, client: Client) -> None:
    articles, settings = client.bucket("articles"), client.bucket("settings")
    with (
        Example(EXAMPLES / "search_index.py"),
        Example(EXAMPLES / "cache.py", "0") as cache,
        Example(EXAMPLES / "sessions.py", "0") as one,
        Example(EXAMPLES / "sessions.py", "0") as two,
        Example(CART, cluster.urls[0]) as cart,
    ):
        cache_url, *servers = cache.url(), one.url(), two.url()
        visitor = build_opener(HTTPCookieProcessor())
        visits = 0
        for line in cart.output:
            if line.startswith("item 10 "):
                cluster.kill(1)
            if line.startswith("item 20 "):
                cluster.run("up")
            if not line.startswith("item "):
                break
            visits += 1
            with visitor.open(servers[visits % 2]) as page:
                number = int(page.read().split()[-1].rstrip(b"."))
            assert number >= visits, "the session was lost"
            articles.put(f"article-{visits:02}", "an article", idempotent=True)
            settings.put(f"setting {visits % 7}", visits, idempotent=True)
        assert (line, cart.process.wait()) == ("no item is missing\n", 0)
        assert visits == 60
        await_cache(cache_url, settings)
        await_index(articles)


def test_search_index_continues_where_it_stopped_or_begins_again(client: Client) -> None:
    articles = client.bucket("articles")
    articles.clear()
    articles.put("early", "an article")
    with Example(EXAMPLES / "search_index.py") as index:
        assert "early" in index.output.readline()
    articles.delete("early")
    with Example(EXAMPLES / "search_index.py") as index:
        await_index(articles)
        for key in ("first", "second"):
            articles.put(key, "an article")
            while key not in index.output.readline():
                pass
    articles.delete("first")
    with Example(EXAMPLES / "search_index.py"):
        await_index(articles)
    articles.clear()
    articles.declare(n=2)  # A bucket without keys does not move, so its tokens are no longer valid.
    articles.put("third", "an article")
    with Example(EXAMPLES / "search_index.py") as index:
        assert "starting again" in index.output.readline()
        await_index(articles)


def test_sum_of_the_accounts_stays_while_nodes_are_killed(cluster: LocalCluster) -> None:
    with Example(EXAMPLES / "transfers.py", "10") as bank:
        for node in (1, 2):
            assert bank.output.readline().startswith("sum 1000 ")
            cluster.kill(node)
            time.sleep(2)
            cluster.run("up")
        *audits, last = bank.output.readlines()
        assert bank.process.wait() == 0
    assert all(line.startswith("sum 1000 ") for line in audits)
    assert last.startswith("the sum is the same after ") and int(last.split()[-2]) > 0
