"""Connections in threads, forked processes and event loops, and after signals. Small servers stand in for the nodes."""

from __future__ import annotations

import asyncio
import copy
import os
import pickle
import signal
import socket
import socketserver
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from annulus import AnnulusError, AsyncClient, Client, OutcomeUnknownError
from annulus._async_pool import Gate as AsyncGate
from annulus._async_pool import within
from annulus._http import ResponseReader, TransportError
from annulus._pool import MAX_REQUESTS, Gate, Ticket


class Server(socketserver.ThreadingTCPServer):
    """Answers each request with its path."""

    daemon_threads = True
    request_queue_size = 1000

    def __init__(self, delay: float = 0) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.delay = delay
        self.connections = 0
        self.requests: list[str] = []
        self.methods: list[str] = []
        self.url = f"http://127.0.0.1:{self.server_address[1]}"


class Handler(socketserver.StreamRequestHandler):
    server: Server

    def handle(self) -> None:
        self.server.connections += 1
        while first := self.rfile.readline().decode():
            length = 0
            while (line := self.rfile.readline().decode().strip()) != "":
                if line.startswith("content-length:"):
                    length = int(line.split(":")[1])
            self.rfile.read(length)
            method, target, _ = first.split(" ")
            self.server.methods.append(method)
            self.server.requests.append(target)
            time.sleep(self.server.delay)
            name = target.partition("?")[0].rpartition("/")[2].encode()
            head = 'HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\nannulus-context: c\r\netag: "e"\r\n'
            head += f"content-length: {len(name)}"
            self.wfile.write(head.encode() + b"\r\n\r\n" + name)


@contextmanager
def serve(delay: float = 0) -> Iterator[Server]:
    with Server(delay) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


def client_of(server: Server, timeout: float = 10) -> Client:
    return Client(server.url, discover=False, timeout=timeout)


def child(work: Callable[[], bool]) -> int:
    """Forks a process, and returns its ID. It exits with 0 if `work` returns true."""
    process = os.fork()
    if process == 0:
        status = 1
        try:
            signal.alarm(10)
            status = 0 if work() else 1
        finally:
            os._exit(status)
    return process


@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system has no fork")
@pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")
def test_forked_processes_have_their_own_connections() -> None:
    with serve() as server, client_of(server) as client:
        bucket = client.bucket("b")
        session = client.session()
        session._lock.__enter__()  # As if another thread had it.
        bucket.get("a")
        children = [child(lambda key=key: bucket.get(key) == key) for key in "bcde"]  # type: ignore[misc]
        children.append(child(lambda: session.bucket("b").get("f") == "f"))
        assert [os.waitpid(process, 0)[1] for process in children] == [0] * 5
        assert bucket.get("g") == "g"
        assert server.connections == 6, "the connection of the parent must stay open"


def test_copied_client_has_its_own_connections() -> None:
    with serve() as server, client_of(server) as client:
        bucket = client.bucket("b")
        bucket.get("a")
        for copied in (pickle.loads(pickle.dumps(bucket)), copy.deepcopy(bucket)):
            assert copied.get("b") == "b"
        assert server.connections == 3


def test_cancellation_at_the_end_of_the_work_is_not_lost() -> None:
    async def main() -> None:
        work = asyncio.get_running_loop().create_future()
        task = asyncio.create_task(within(10, work))
        await asyncio.sleep(0)
        work.set_result("done")
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(main())


@pytest.mark.skipif(not hasattr(signal, "setitimer"), reason="this system has no timers")
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_exception_from_a_signal_handler_leaves_the_client_usable() -> None:
    class TimeLimit(Exception):
        pass

    def interrupt(*_: object) -> None:
        raise TimeLimit

    previous = signal.signal(signal.SIGALRM, interrupt)
    try:
        with serve(0.002) as server, client_of(server, timeout=5) as client:
            bucket = client.bucket("b")
            interrupted = 0
            for number in range(300):
                try:
                    signal.setitimer(signal.ITIMER_REAL, 0.0001 + number % 30 / 10_000)
                    bucket.update("k", str) if number % 2 else bucket.get("k")
                    signal.setitimer(signal.ITIMER_REAL, 0)
                except TimeLimit:
                    interrupted += 1
                assert bucket.get(f"k{number}") == f"k{number}"
            assert interrupted > 50
            assert not client._pool.gate._inside and not client._pool.gate._waiting
            assert bucket.update("k", str) == "k"
            assert not client._pool.updates._tickets
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous)


def test_async_client_works_in_several_event_loops() -> None:
    async def use(client: AsyncClient, key: str) -> bool:
        found = await asyncio.gather(*(client.bucket("b").get(key) for _ in range(3)))
        return found == [key] * 3

    with serve() as server, ThreadPoolExecutor(4) as threads:
        client = AsyncClient(server.url, discover=False)
        session = client.session()
        assert all(asyncio.run(use(client, key)) for key in "abc")
        assert all(asyncio.run(use(session, key)) for key in "abc")
        assert all(threads.map(lambda key: asyncio.run(use(client, key)), "abcdefgh"))


def test_many_threads_share_few_connections() -> None:
    with serve(0.001) as server, client_of(server) as client, ThreadPoolExecutor(200) as threads:
        keys = [f"k{number}" for number in range(1000)]
        assert list(threads.map(client.bucket("b").get, keys)) == keys
        assert server.connections <= MAX_REQUESTS


def test_many_tasks_share_few_connections() -> None:
    async def use(url: str) -> None:
        async with AsyncClient(url, discover=False) as client:
            keys = [f"k{number}" for number in range(1000)]
            assert await asyncio.gather(*map(client.bucket("b").get, keys)) == keys

    with serve(0.001) as server:
        asyncio.run(use(server.url))
        assert server.connections <= MAX_REQUESTS


def test_write_that_never_left_the_queue_was_not_done() -> None:
    async def use(url: str) -> list[object]:
        async with AsyncClient(url, discover=False, timeout=2) as client:
            bucket = client.bucket("b")
            writes = (bucket.put(f"k{number}", 1) for number in range(9 * MAX_REQUESTS))
            return list(await asyncio.gather(*writes, return_exceptions=True))

    with serve(1.2) as server:
        results = asyncio.run(use(server.url))
        errors = [(key, error) for key, error in enumerate(results) if isinstance(error, AnnulusError)]
        unsent = {f"k{key}" for key, error in errors if error.outcome == "none"}
        sent = {target.partition("?")[0].rpartition("/")[2] for target in server.requests}
        assert unsent and sent and not unsent & sent


def test_busy_event_loop_does_not_break_connections() -> None:
    async def use(url: str) -> None:
        async with AsyncClient(url, discover=False) as client:
            read = asyncio.create_task(client.bucket("b").get("k"))
            await asyncio.sleep(0)
            await asyncio.sleep(0)
            time.sleep(0.4)  # Longer than a connection may take.
            assert await read == "k"

    with serve() as server:
        asyncio.run(use(server.url))
        assert server.connections == 1


def test_calls_have_their_turn_in_order() -> None:
    gate, order = Gate(limit=1), []
    tickets = [Ticket() for _ in range(5)]
    end = time.monotonic() + 10

    def call(number: int) -> None:
        assert gate.enter(tickets[number], end)
        order.append(number)
        gate.leave(tickets[number])

    first, late = Ticket(), Ticket()
    assert gate.enter(first, end)
    assert not gate.enter(late, time.monotonic() + 0.01)
    gate.leave(late)
    threads = [threading.Thread(target=call, args=[number]) for number in range(5)]
    for number, thread in enumerate(threads):
        thread.start()
        while len(gate._waiting) <= number:
            time.sleep(0.001)
    gate.leave(first)
    for thread in threads:
        thread.join()
    assert order == [0, 1, 2, 3, 4]


def test_cancelled_tasks_give_their_turn_to_others() -> None:
    async def use() -> None:
        gate = AsyncGate(limit=1)
        end = time.monotonic() + 10
        assert await gate.enter(end)
        assert not await gate.enter(time.monotonic() + 0.01)
        waiting = [asyncio.create_task(gate.enter(end)) for _ in range(3)]
        await asyncio.sleep(0)
        waiting[0].cancel()
        gate.leave()
        waiting[1].cancel()  # It has its turn already, but does not know it yet.
        assert await waiting[2]
        gate.leave()
        assert await gate.enter(end)

    asyncio.run(use())


def test_connection_that_the_node_has_closed_is_not_used_again() -> None:
    async def use(url: str, restart: Callable[[], None]) -> None:
        async with AsyncClient(url, discover=False) as client:
            await client.bucket("b").put("k", 1)
            restart()
            await client.bucket("b").put("k", 1)

    answer = b"HTTP/1.1 204 No Content\r\nannulus-context: c\r\n\r\n"
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        may_close, is_closed = threading.Event(), threading.Event()

        def node() -> None:
            for _ in range(4):
                connection, _ = listener.accept()
                with connection:
                    connection.recv(10_000)
                    connection.sendall(answer)
                    may_close.wait(10)
                    may_close.clear()
                is_closed.set()

        thread = threading.Thread(target=node)
        thread.start()

        def restart() -> None:
            is_closed.clear()
            may_close.set()
            assert is_closed.wait(10)

        with Client(url, discover=False) as client:
            client.bucket("b").put("k", 1)
            restart()
            client.bucket("b").put("k", 1)
            restart()
        asyncio.run(use(url, restart))
        may_close.set()
        thread.join()


def test_node_that_hangs_after_a_write_leaves_its_outcome_unknown() -> None:
    with serve(1) as server, client_of(server, timeout=0.4) as client, pytest.raises(OutcomeUnknownError):
        client.bucket("b").put("k", 1)


def hide(host: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only a proxy knows this name. Nobody else is asked for it."""
    known = socket.getaddrinfo

    def getaddrinfo(name: str, *args: object, **options: object) -> object:
        if name == host:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return known(name, *args, **options)  # type: ignore[arg-type]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


def test_proxy_is_not_used_for_private_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    with serve() as server, serve() as proxy:
        monkeypatch.setenv("http_proxy", proxy.url)
        monkeypatch.delenv("no_proxy", raising=False)
        monkeypatch.delenv("NO_PROXY", raising=False)
        with client_of(server) as client:
            assert client.bucket("b").get("k") == "k"
        assert (len(server.requests), len(proxy.requests)) == (1, 0)
        hide("node.invalid", monkeypatch)
        with Client("http://mia:secret@node.invalid", discover=False) as client:
            assert client.bucket("b").get("k") == "k"
        assert proxy.requests[0].startswith("http://node.invalid/v1/kv/b/k?")


def test_errors_name_the_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as closed:
        address = f"127.0.0.1:{closed.getsockname()[1]}"
    hide("node.invalid", monkeypatch)
    monkeypatch.setenv("http_proxy", f"http://mia:secret@{address}")
    with Client("http://node.invalid", discover=False, timeout=1) as client:
        with pytest.raises(AnnulusError, match=f"through the proxy http://{address}") as caught:
            client.bucket("b").get("k")
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    ("answer", "content"),
    [
        (b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello", b"hello"),
        (
            b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nhel\r\n2;x=y\r\nlo\r\n0\r\nt: x\r\n\r\n",
            b"hello",
        ),
        (b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n", b""),
        (b"HTTP/1.1 204 No Content\r\n\r\n", b""),
    ],
)
def test_response_is_read_from_pieces_of_any_size(answer: bytes, content: bytes) -> None:
    for size in (1, 2, 7, 1000):
        reader = ResponseReader()
        pieces = [answer[start : start + size] for start in range(0, len(answer), size)]
        assert [reader.feed(piece) for piece in pieces] == [False] * (len(pieces) - 1) + [True]
        assert (reader.response().content, reader.can_reuse) == (content, True)


def test_incomplete_and_invalid_responses_are_errors() -> None:
    for answer in (b"", b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhell", b"HTTP/1.1 200 OK\r\n"):
        reader = ResponseReader()
        assert not (answer and reader.feed(answer))
        with pytest.raises(TransportError, match="closed the connection"):
            reader.feed(b"")
    with pytest.raises(TransportError, match="not valid HTTP"):
        ResponseReader().feed(b"SSH-2.0 hello\r\n\r\n")
