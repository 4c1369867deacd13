"""Decides which node gets a request, and whether a failed request is sent again. Does no I/O.

A *plan* is a generator. It yields what to do next, such as an `Attempt` or a `Pause`, and receives the result.
The sync and the async client carry out the same plans.
"""

from __future__ import annotations

import contextlib
import logging
import random
import re
import ssl
import time
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from typing import Any, TypeVar
from urllib.parse import urlencode, urlsplit

from ._credentials import Credentials
from ._errors import AnnulusError, Outcome, error_for
from ._http import HandshakeError, Response, TransportError
from ._options import Duration, seconds
from ._owners import Owners
from ._route import origin_of, parse_origin
from ._strong import Consistencies, is_strong_answer
from ._tracing import Trace, is_explaining, report, trace_headers

T = TypeVar("T")

log = logging.getLogger("annulus")


@dataclass(frozen=True)
class Turn:
    """Wait until the client has few enough requests in progress. The plan receives whether that was in time.

    The turn lasts until the end of the next attempt.
    """

    end: float


@dataclass(frozen=True)
class UpdateTurn:
    """Wait until the earlier updates of this key have ended. The plan receives whether that was in time.

    The turn lasts until the end of the plan.
    """

    key: str
    start_by: float
    end: float
    """When the plan must have ended."""


@dataclass(frozen=True)
class Attempt:
    """Send this request. The plan receives the `Response`, or the `TransportError`."""

    method: str
    node: str
    path: str
    timeout: float
    """Seconds for everything, including those to connect."""
    connect_timeout: float
    """Seconds to connect to one address."""
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    content: bytes = field(default=b"", repr=False)
    tls: ssl.SSLContext | None = field(default=None, repr=False)
    """The settings for a node with https."""


@dataclass(frozen=True)
class Pause:
    """Wait for some seconds. The plan receives `None`."""

    seconds: float


@dataclass(frozen=True)
class Together:
    """Carry out these plans at the same time. The plan receives the list of their results."""

    plans: Sequence[Plan[Any]]


MAX_TOGETHER = 8
"""Plans that are carried out at the same time. More would keep other calls from their turn."""

ATTEMPT_SHARE = 0.25
"""An attempt may take this part of a call's time. So a node that hangs leaves time for the others."""

Reply = Response | TransportError
Plan = Generator[Turn | UpdateTurn | Attempt | Pause | Together, Any, T]


@dataclass(frozen=True)
class Request:
    operation: str
    """What the request does, for error messages."""
    method: str
    path: str
    is_write: bool = False
    params: Mapping[str, str | bytes] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    content: bytes = field(default=b"", repr=False)
    key: bytes | None = None
    """The bucket, a zero byte, and the key, if the request is about one."""
    is_idempotent: bool = False
    """Whether a write may be sent again although it may have taken effect."""
    wait: float | None = None
    """How many seconds the node may wait for something to happen."""
    attempt_share: float = ATTEMPT_SHARE
    """The part of the request's time that one attempt may take."""
    bucket: str | None = None
    """The bucket, if the request has a `key`."""
    is_urgent: bool = False
    """Whether it must not wait for the client's other requests."""
    is_optional: bool = False
    """Whether to give up when each node has failed once."""


TRANSIENT = {429, 502, 503, 504}
"""After these, another node may answer otherwise, or the same one a little later."""

FIRST_CONNECT = 0.3
"""Seconds to connect to a node. After all nodes have failed, four times as many, for those that are far away."""

WAIT_MARGIN = 5.0
"""Seconds after which a node is dead if it has not answered a request that waits."""

FIRST_PAUSE, LONGEST_PAUSE = 0.05, 1.0
"""Seconds to wait after all nodes have failed. Doubles each time. Half of it is random, so that clients that failed
together do not return together."""

FIRST_AVOID, LONGEST_AVOID = 1.0, 30.0
"""Seconds to avoid a node that gave no answer. Doubles each time, because a request to a node that hangs takes long."""

LONGEST_TIMEOUT = 300_000
"""The longest `timeout` that nodes accept, in milliseconds."""

LEARN_EVERY = 5.0
"""Seconds between two requests for the list of nodes. Until then, a request may reach a node that forwards it."""


class Nodes:
    """Healthy nodes take turns. A node that failed is used if no other is left, or to see whether it is back."""

    def __init__(self, urls: str | Iterable[str], now: Callable[[], float], usual_scheme: str = "http") -> None:
        # As in the environment variable ANNULUS_URL, one text may have several URLs.
        given = [parse_url(url, usual_scheme) for url in (urls.split(",") if isinstance(urls, str) else urls)]
        if not given:
            raise ValueError("a client needs the URL of at least one node, such as http://127.0.0.1:8101")
        self.credentials = {url: credentials for url, credentials in given if credentials}
        """The `Authorization` header for each node whose URL had a password."""
        self._given = [url for url, _ in given]
        self.urls = self._given
        self._far: frozenset[str] = frozenset()
        """Nodes in other regions than the given ones. They are used if no other is left."""
        # Whoever asks for TLS does not want that other nodes are reached without it.
        self.scheme = "https" if any(url.startswith("https:") for url in self._given) else "http"
        self._now = now
        self._turn = random.randrange(1000)  # So that short programs do not all use the first node.
        self._avoid: dict[str, tuple[float, float]] = {}
        """For each node that failed: until when it is avoided, and for how many seconds. Threads share this, so each
        method reads an entry only once."""

    def learn(self, cluster: Mapping[str, Any]) -> dict[str, str]:
        """Uses the members of the cluster besides the given nodes. Returns their URLs by name."""
        members = {f"{self.scheme}://{member['http']}": member for member in cluster["nodes"]}
        urls = {member["name"]: url for url, member in members.items() if member["state"] != "down"}
        # The given nodes may have other addresses here. Then the one that has answered tells the region.
        given = [members[url] for url in self._given if url in members]
        given = given or [member for member in members.values() if member["name"] == cluster.get("node")]
        near = {member.get("region") for member in given}
        self._far = frozenset(url for url, member in members.items() if near and member.get("region") not in near)
        self.urls = list(dict.fromkeys([*self._given, *urls.values()]))
        return urls

    def pick(self, tried: list[str], owners: Sequence[str] = (), is_write: bool = False) -> str | None:
        """The node for the next attempt: an owner of the key if possible. `None` if all were tried."""
        self._turn += 1
        untried = [url for url in self.urls if url not in tried]
        if not untried:
            return None
        healthy = [url for url in untried if self._now() >= self._avoid.get(url, (0.0, 0.0))[0]]
        near = [url for url in healthy if url not in self._far] or healthy
        best = [url for url in owners if url in near]
        # The first owner coordinates writes. All owners can answer reads.
        candidates = best[:1] if is_write and best else best or near or untried
        url = candidates[self._turn % len(candidates)]
        if failure := self._avoid.get(url):
            self._avoid_for(url, failure[1])  # Only this request tries the node. The others go on avoiding it.
        return url

    def answered(self, url: str) -> None:
        self._avoid.pop(url, None)

    def failed(self, url: str) -> None:
        failure = self._avoid.get(url)
        self._avoid_for(url, min(2 * failure[1], LONGEST_AVOID) if failure else FIRST_AVOID)

    def _avoid_for(self, url: str, seconds: float) -> None:
        self._avoid[url] = (self._now() + seconds, seconds)


class Cluster:
    """Sends requests to the nodes of one cluster."""

    def __init__(
        self,
        urls: str | Iterable[str],
        timeout: Duration,
        discover: bool,
        now: Callable[[], float] = time.monotonic,
        credentials: Credentials | None = None,
        trace: Trace | None = None,
    ) -> None:
        self.credentials = credentials or Credentials()
        self.nodes = Nodes(urls, now, "https" if self.credentials.wants_tls else "http")
        if self.nodes.scheme == "https" and self.credentials.wants_tls:
            self.credentials.context()  # So that an unusable file is reported now.
        self.now = now
        self.consistencies = Consistencies()
        self._owners = Owners()
        self._timeout = seconds(timeout)
        self._discover = discover
        self._trace = trace
        self._learn_at = now()

    def timeout(self, given: Duration | None = None) -> float:
        """The timeout of a call, in seconds."""
        return self._timeout if given is None else seconds(given)

    def end(self, timeout: Duration | None = None) -> float:
        """When a call that begins now must have ended."""
        return self.now() + self.timeout(timeout)

    def send(self, request: Request, end: float) -> Plan[Response]:
        """Sends a request until it succeeds. That a key has no value is a success, too."""
        if self._trace:
            request = replace(request, headers={**request.headers, **trace_headers(self._trace)})
        if is_explained := is_explaining():
            request = replace(request, params={**request.params, "explain": "true"})
        attempt_limit = request.wait + WAIT_MARGIN if request.wait else (end - self.now()) * request.attempt_share
        outcome: Outcome | None = "none" if request.is_write else None
        problem: Mapping[str, Any] = {"title": "no time was left to send the request"}
        status: int | None = None
        request_id: str | None = None
        source = "no node"
        tried: list[str] = []
        refusing: set[str] = set()  # The nodes whose TLS handshake has failed.
        has_renewed, has_key = False, "idempotency-key" in request.headers
        attempts, pause, asked_pause, connect_timeout = 0, FIRST_PAUSE, 0.0, FIRST_CONNECT
        while self.now() < end:
            if len(tried) >= len(self.nodes.urls):
                wait = max(pause * random.uniform(0.5, 1), asked_pause)
                if request.is_optional or self.now() + wait >= end:
                    break
                yield Pause(wait)
                tried, pause, asked_pause = [], min(2 * pause, LONGEST_PAUSE), 0.0
                connect_timeout *= 4
                continue
            # Requests that wait for changes would keep the others from their turn.
            if not request.wait and not request.is_urgent and not (yield Turn(end)):
                if not attempts:
                    problem = {**problem, "detail": "the client had too many other requests in progress"}
                break
            node = self._pick(request, tried)
            if node is None:
                tried = list(self.nodes.urls)
                continue
            tried.append(node)
            attempts += 1
            attempt = self._attempt(request, node, min(attempt_limit, end - self.now()), connect_timeout)
            reply: Reply = yield attempt
            if isinstance(reply, Response):
                self.nodes.answered(node)
                if is_explained:
                    report(request.operation, node, reply)
                # A 404 for an unknown path or bucket has no context.
                missing_key = reply.status == 404 and ("annulus-context" in reply.headers or is_strong_answer(reply))
                if reply.is_success or reply.status in (300, 304) or missing_key:
                    if request.bucket:
                        self.consistencies.learn_from_answer(request.bucket, reply)
                    if not request.is_urgent:
                        yield from self._learn(node)
                    return reply
            else:
                self.nodes.failed(node)
                self._learn_at = min(self._learn_at, self.now())  # The cluster may have changed.
            latest, latest_status = describe(reply)
            place = f"{node} through the proxy {reply.proxy}" if reply.proxy else node
            if latest_status or not status:  # An answer says more than a failure to connect to another node.
                problem, status, source = latest, latest_status, place
                request_id = reply.request_id if isinstance(reply, Response) else None
            may_be_done = request.is_write and outcome_of(latest, latest_status) == "unknown"
            if may_be_done:
                outcome = "unknown"
            elif latest_status == 412 and has_key and self.consistencies.is_strong(request.bucket):
                outcome = "none"  # All attempts with one idempotency key get the same answer.
            if latest_status == 401 and self.credentials.is_anonymous:
                advice = "This client has no token. Pass token=, token_file= or cert=, or set ANNULUS_TOKEN"
                problem = with_advice(latest, advice)
            elif latest_status == 401 and self.credentials.authorization:
                if not self._gets_token(node):
                    advice = "The token was not sent, because the URL has a password or does not begin with https://"
                    problem = with_advice(latest, advice)
                elif not has_renewed and self.credentials.renew(attempt.headers.get("authorization")):
                    has_renewed = True
                    tried.remove(node)
                    continue
            # A certificate that expires while its connection is open gets a 401.
            if (isinstance(reply, HandshakeError) or latest_status == 401) and self.credentials.reload(attempt.tls):
                refusing.clear()
                tried.remove(node)
                continue
            if isinstance(reply, HandshakeError):
                refusing.add(node)
                if refusing.issuperset(self.nodes.urls):
                    break
            if latest_status and latest_status not in TRANSIENT:
                break
            # A second write could count twice, or undo a newer change of another client. Strong buckets prevent that.
            if may_be_done and not request.is_idempotent and not (has_key and (yield from self._confirm(request, end))):
                break
            reason = ": ".join(filter(None, [str(latest["title"]), str(latest.get("detail", ""))]))
            log.warning("%s: %s (%s). The client tries again", request.operation, reason, place)
            asked_pause = max(asked_pause, retry_after(reply))
        where = f"{f'status {status} from ' if status else ''}{source}, attempts: {attempts}"
        raise error_for(request.operation, problem, status, outcome, where, request_id=request_id)

    def require_strong(self, operation: str, bucket: str, end: float) -> Plan[None]:
        """Asks whether a bucket is strong, and fails if it is not."""
        try:
            is_strong = yield from self._is_strong(bucket, end, is_optional=False)
        except AnnulusError as error:
            raise error_for(operation, error.problem, error.status, "none", request_id=error.request_id) from error
        if not is_strong:
            raise not_strong(operation, bucket)

    def _confirm(self, request: Request, end: float) -> Plan[bool]:
        """Whether the bucket is strong now. Since the last answer, it may have been declared again as eventual."""
        assert request.bucket
        try:
            is_optional = not self.consistencies.is_strong(request.bucket)
            return (yield from self._is_strong(request.bucket, end, is_optional))
        except AnnulusError:
            return False

    def _is_strong(self, bucket: str, end: float, is_optional: bool) -> Plan[bool]:
        request = Request(f"read the declaration of {bucket}", "GET", f"/v1/buckets/{bucket}", is_optional=is_optional)
        try:
            response = yield from self.send(request, end)
        except AnnulusError as error:
            if error.status != 404:
                raise
            response = Response(404)
        return self.consistencies.learn_from_declaration(bucket, response)

    def _pick(self, request: Request, tried: list[str]) -> str | None:
        if not request.key:
            return self.nodes.pick(tried)
        if self.consistencies.is_strong(request.bucket):
            # The first owner is normally the leader, which also decides reads.
            return self.nodes.pick(tried, self._owners.of_strong(request.key), request.params.get("stale") != "true")
        return self.nodes.pick(tried, self._owners.of(request.key), request.is_write)

    def _attempt(self, request: Request, node: str, limit: float, connect_timeout: float) -> Attempt:
        params = dict(request.params)
        if request.path.startswith("/v1/kv/") or "atomic" in params:
            # The node stops a little earlier, so that its answer still arrives and says what became of a write.
            params["timeout"] = f"{min(max(1, int(limit * 900)), LONGEST_TIMEOUT)}ms"
        path = f"{request.path}{'?' if params else ''}{urlencode(params)}"
        headers = dict(request.headers)
        if node in self.nodes.credentials:
            headers["authorization"] = self.nodes.credentials[node]
        elif (token := self.credentials.authorization) and self._gets_token(node):
            headers["authorization"] = token
        tls = self.credentials.context() if node.startswith("https:") else None
        return Attempt(request.method, node, path, limit, min(limit, connect_timeout), headers, request.content, tls)

    def _gets_token(self, node: str) -> bool:
        """Only if nobody else can read it. A password in the node's URL takes its place."""
        return node not in self.nodes.credentials and (node.startswith("https:") or origin_of(node)[0].is_loopback)

    def _learn(self, node: str) -> Plan[None]:
        """Asks the node that has just answered for the other nodes and the owners. A failure changes nothing."""
        if not self._discover or self.now() < self._learn_at:
            return
        self._learn_at = self.now() + LEARN_EVERY
        with contextlib.suppress(ValueError, KeyError, TypeError):
            cluster = yield from self._ask(node, "/v1/cluster")
            urls = self.nodes.learn(cluster)
            if len(urls) > 1 and cluster["epoch"] != self._owners.epoch:
                self._owners.learn((yield from self._ask(node, "/v1/ring")), urls)

    def _ask(self, node: str, path: str) -> Plan[Any]:
        reply: Reply = yield self._attempt(Request(path, "GET", path), node, 1.0, FIRST_CONNECT)
        return reply.json() if isinstance(reply, Response) else None


def not_strong(operation: str, bucket: str) -> AnnulusError:
    problem = {"title": f"the bucket {bucket} is not strong", "detail": 'declare it with consistency="strong"'}
    return error_for(operation, problem, 400, "none")


def parse_url(url: str, usual_scheme: str) -> tuple[str, str | None]:
    """The URL of a node without its password, and the header that has the password."""
    try:
        parts = urlsplit(url.strip() if "://" in url else f"{usual_scheme}://{url.strip()}")
        if parts.query or parts.fragment or not parts.path.isprintable() or " " in parts.path:
            raise ValueError("it must have only a host, a port and a path")
        origin = parse_origin(parts)
    except ValueError as error:
        # A URL may have secrets before an "@" and after a "?".
        shown = re.sub(r"(?s)[?#].*", "?…", url.rpartition("@")[2])
        raise ValueError(f"invalid node URL {shown!r}: {error}. Use one like http://127.0.0.1:8101") from None
    return f"{origin}{parts.path.rstrip('/')}", origin.credentials


def describe(reply: Reply) -> tuple[Mapping[str, Any], int | None]:
    """The problem document and the status of a failure. Without an answer, the document is made here."""
    if isinstance(reply, TransportError):
        return {"title": reply.title, "detail": str(reply), "outcome": "unknown" if reply.was_sent else "none"}, None
    with contextlib.suppress(ValueError):
        problem = reply.json()
        if isinstance(problem, dict) and "title" in problem:
            return problem, reply.status
    # For example the error page of a proxy.
    titles = {status.value: status.phrase for status in HTTPStatus}
    return {"title": titles.get(reply.status, "error"), "detail": reply.text[:200].strip()}, reply.status


def with_advice(problem: Mapping[str, Any], advice: str) -> Mapping[str, Any]:
    return {**problem, "detail": ". ".join(filter(None, [problem.get("detail"), advice]))}


def outcome_of(problem: Mapping[str, Any], status: int | None) -> Outcome:
    """What became of a write. `"none"` only if it is certain that it was not done, and never will be."""
    if "outcome" in problem:
        return "none" if problem["outcome"] == "none" else "unknown"
    # Nodes send these before they write anything. Only 408 may come later, from a proxy.
    return "none" if status == 501 or (status and 400 <= status < 500 and status != 408) else "unknown"


def retry_after(reply: Reply) -> float:
    """The seconds in the header `Retry-After`."""
    text = reply.headers.get("retry-after", "") if isinstance(reply, Response) else ""
    return float(text) if text.isdecimal() else 0.0
