"""The connections of the sync client. Threads share them, forked processes do not.

A signal handler may raise an exception between any two steps, for example at a task's time limit. So nothing here holds
a lock or counts anything: the state is sets and queues whose single operations cannot be interrupted.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import select
import socket
import ssl
import threading
import time
import weakref
from collections import deque

from ._cluster import Attempt, UpdateTurn
from ._http import ConnectError, Response, ResponseReader, TimedOutError, TransportError
from ._route import Origin, Route, are_private, failed_handshake, origin_of, proxy_for, tls_context

MAX_REQUESTS = 64
"""Requests in progress at the same time. More would not be faster, only slower each."""

MAX_IDLE_SECONDS = 30.0
"""Nodes close idle connections after 75 seconds. A request sent at that moment would fail, so the client is first."""


class PoolClosedError(Exception):
    """Another thread has called `interrupt`."""


class Ticket:
    """A call that waits for its turn, or has it."""

    __slots__ = ("__weakref__", "end", "key", "wake")

    def __init__(self) -> None:
        self.key = ""
        """The key that it updates, if it waits for that."""
        self.end = 0.0
        self.wake = threading.Lock()
        """Released when it may be the turn of this call."""


class Gate:
    """Lets calls through in the order they came, and at most `limit` at a time."""

    def __init__(self, limit: int = MAX_REQUESTS) -> None:
        self._limit = limit
        self._waiting: deque[Ticket] = deque()
        self._inside: set[Ticket] = set()

    def enter(self, ticket: Ticket, end: float) -> bool:
        """Waits for the turn of this call. Returns false if it does not come in time. Call `leave` in any case."""
        ticket.end = end
        self._waiting.append(ticket)
        while self._waiting[0] is not ticket or len(self._inside) >= self._limit:
            left = end - time.monotonic()
            if left <= 0:
                return False
            if not ticket.wake.acquire(timeout=min(left, 1.0)):
                self._evict()
        self._inside.add(ticket)
        self._waiting.popleft()
        self._wake_next()
        return True

    def leave(self, ticket: Ticket) -> None:
        self._inside.discard(ticket)
        if ticket in self._waiting:
            self._waiting.remove(ticket)
        self._wake_next()

    def _wake_next(self) -> None:
        try:
            self._waiting[0].wake.release()
        except (IndexError, RuntimeError):
            pass  # Nobody waits, or the next one is awake already.

    def _evict(self) -> None:
        """Removes calls that should have ended. A signal can prevent `leave`."""
        for ticket in [*self._inside, *self._waiting]:
            if ticket.end + 1 < time.monotonic():
                self.leave(ticket)


class UpdateGate:
    """Lets the updates of each key through one after the other, in the order they came."""

    def __init__(self) -> None:
        self._tickets: deque[weakref.ref[Ticket]] = deque()
        """Those that wait or have their turn. The first one of each key has it.

        A signal can prevent `leave`, so a ticket also leaves when its call no longer exists."""

    def enter(self, ticket: Ticket, turn: UpdateTurn) -> bool:
        """Waits for the turn of this call. Returns false if it does not come in time. Call `leave` in any case."""
        ticket.end = turn.end
        place = weakref.ref(ticket)
        if place not in self._tickets:
            ticket.key = turn.key
            self._tickets.append(place)
        while (first := self._first(turn.key)) is not ticket:
            left = turn.start_by - time.monotonic()
            if left <= 0:
                return False
            if first and first.end + 1 < time.monotonic():
                self.leave(first)  # Its function takes too long.
            del first
            ticket.wake.acquire(timeout=min(left, 1.0))
        return True

    def leave(self, ticket: Ticket) -> None:
        if not ticket.key:
            return  # It is not an update.
        self._remove(weakref.ref(ticket))
        if following := self._first(ticket.key):
            with contextlib.suppress(RuntimeError):  # It is awake already.
                following.wake.release()

    def _first(self, key: str) -> Ticket | None:
        for place in list(self._tickets):
            ticket = place()
            if ticket is None:
                self._remove(place)
            elif ticket.key == key:
                return ticket
        return None

    def _remove(self, place: weakref.ref[Ticket]) -> None:
        with contextlib.suppress(ValueError):  # It has left already.
            self._tickets.remove(place)


class Connection:
    def __init__(self, sock: socket.socket, route: Route) -> None:
        self.sock = sock
        self.route = route
        self.tls: ssl.SSLContext | None = None
        """The settings with which it was opened. It is not used again after the client has loaded others."""
        self.idle_since = 0.0

    def is_usable(self) -> bool:
        """Whether the node has kept the connection open."""
        return time.monotonic() - self.idle_since < MAX_IDLE_SECONDS and not has_input(self.sock.fileno())

    def exchange(self, request: bytes, end: float, is_tunnel: bool = False) -> tuple[Response, bool]:
        """Returns the response, and whether the connection can be used again."""
        reader = ResponseReader(is_tunnel)
        try:
            self.sock.settimeout(seconds_until(end))
            try:
                self.sock.sendall(request)
            except (BrokenPipeError, ConnectionResetError, ssl.SSLEOFError):
                pass  # The node may have refused the request before it had all of it. Then its answer is here.
            while True:
                self.sock.settimeout(seconds_until(end))
                if reader.feed(self.sock.recv(256 * 1024)):
                    return reader.response(self.route.proxy_name), reader.can_reuse
        except TimeoutError:
            raise TimedOutError from None
        except OSError as error:
            raise failed_handshake(error, was_sent=True) or TransportError(error.strerror or str(error)) from error

    def close(self) -> None:
        self.sock.close()

    def __del__(self) -> None:
        self.close()  # A signal handler can prevent the other calls.


class Pool:
    def __init__(self) -> None:
        self.is_closed = False
        self._reset()
        _pools.add(self)

    def __reduce__(self) -> tuple[type[Pool], tuple[()]]:
        # A client that is copied, or passed to another process, opens connections of its own.
        return Pool, ()

    def _reset(self) -> None:
        self.gate = Gate()
        self.updates = UpdateGate()
        self._idle: dict[Origin, deque[Connection]] = {}
        self._used: set[Connection] = set()

    def request(self, step: Attempt) -> Response:
        end = time.monotonic() + step.timeout
        origin, prefix = origin_of(step.node)
        connection = self._take(origin, step.tls) or connect(origin, step.tls, step.connect_timeout, end)
        try:
            self._used.add(connection)
            if self.is_closed:
                raise PoolClosedError
            request = connection.route.request(step.method, prefix + step.path, step.headers, step.content)
            response, can_reuse = connection.exchange(request, end)
            if self.is_closed:
                raise PoolClosedError
        except BaseException as error:
            connection.close()
            if self.is_closed:
                raise PoolClosedError from None
            if isinstance(error, TransportError):
                error.proxy = connection.route.proxy_name
            raise
        finally:
            self._used.discard(connection)
        if can_reuse:
            connection.tls, connection.idle_since = step.tls, time.monotonic()
            self._idle.setdefault(origin, deque()).append(connection)
        else:
            connection.close()
        return response

    def _take(self, origin: Origin, tls: ssl.SSLContext | None) -> Connection | None:
        """The connection that was used last, so that the others can expire."""
        idle = self._idle.get(origin)
        while idle:
            try:
                connection = idle.pop()
            except IndexError:
                break  # Another thread was faster.
            if connection.tls is tls and connection.is_usable():
                return connection
            connection.close()
        return None

    def close(self) -> None:
        """Closes the idle connections."""
        for idle in list(self._idle.values()):
            while idle:
                try:
                    idle.pop().close()
                except IndexError:
                    break

    def interrupt(self) -> None:
        """Ends the requests of other threads, and refuses later ones."""
        self.is_closed = True
        self.close()
        for connection in list(self._used):
            try:
                connection.sock.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass  # It has ended.

    def forget(self) -> None:
        """In a forked process: leaves the connections to the parent. Closing this copy does not end them."""
        used, idle = self._used, self._idle
        self._reset()
        for connection in [*used, *(connection for those in idle.values() for connection in those)]:
            connection.close()

    def __del__(self) -> None:
        self.close()


_pools: weakref.WeakSet[Pool] = weakref.WeakSet()


def _forget_all() -> None:
    for pool in list(_pools):
        pool.forget()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_all)


def connect(origin: Origin, tls: ssl.SSLContext | None, limit: float, end: float) -> Connection:
    """Opens a connection. Each address gets `limit` seconds to accept it."""
    proxy = proxy_for(origin)
    try:
        addresses = resolve(origin)
    except ConnectError:
        if not proxy or origin.is_loopback:
            raise
    else:
        if are_private(addresses):
            proxy = None
    route = Route(origin, proxy)
    problem: Exception = ConnectError("it has no address")
    try:
        for family, kind, protocol, _, address in resolve(proxy) if proxy else addresses:
            sock = socket.socket(family, kind, protocol)
            try:
                sock.settimeout(min(limit, seconds_until(end)))
                sock.connect(address)
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                return secure(sock, route, tls, end)
            except OSError as error:
                sock.close()
                if not isinstance(problem, ssl.SSLError):  # That says more than a failure at another address.
                    problem = error
            except BaseException:
                sock.close()
                raise
    except TransportError as error:
        problem = error
    raise cannot_connect(problem, route) from problem


def cannot_connect(problem: Exception, route: Route) -> ConnectError:
    """Says why no address has accepted a connection, and names the proxy."""
    if isinstance(problem, (TimeoutError, asyncio.TimeoutError)):
        reason = TimedOutError.title
    else:
        reason = getattr(problem, "strerror", None) or str(problem) or getattr(problem, "title", "")
    failure = failed_handshake(problem, was_sent=False) or ConnectError(reason)
    failure.proxy = route.proxy_name
    return failure


def secure(sock: socket.socket, route: Route, tls: ssl.SSLContext | None, end: float) -> Connection:
    """Makes a connection out of a socket. With TLS if the route needs it."""
    sock.settimeout(seconds_until(end))
    if route.first.scheme == "https":
        context = tls if tls and not route.proxy else tls_context()
        sock = context.wrap_socket(sock, server_hostname=route.first.host)
    connection = Connection(sock, route)
    if route.has_tunnel:
        check_tunnel(route, connection.exchange(route.tunnel_request(), end, is_tunnel=True)[0])
        connection.sock = (tls or tls_context()).wrap_socket(sock, server_hostname=route.origin.host)
    return connection


def check_tunnel(route: Route, response: Response) -> None:
    if response.status != 200:
        raise ConnectError(f"the proxy answered with status {response.status}")
    if route.first.scheme == "https":
        raise ConnectError("a proxy with https:// cannot be used for nodes with https://")


def resolve(origin: Origin, flags: int = 0) -> list[tuple[int, int, int, str, tuple[str, int]]]:
    try:
        return socket.getaddrinfo(origin.host, origin.port, type=socket.SOCK_STREAM, flags=flags)  # type: ignore[return-value]
    except OSError as error:
        raise ConnectError(f"{origin.host}: {error.strerror}") from error


def seconds_until(end: float) -> float:
    """For the timeout of a socket, where 0 would mean not to wait at all."""
    left = end - time.monotonic()
    if left <= 0:
        raise TimeoutError
    return left


def has_input(file: int) -> bool:
    """Whether an idle connection has something to read. That is its end."""
    if file < 0:
        return True
    if not hasattr(select, "poll"):
        return bool(select.select([file], [], [], 0)[0])
    poll = select.poll()
    poll.register(file, select.POLLIN)
    return bool(poll.poll(0))
