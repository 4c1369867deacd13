"""What can be done with a cluster and any of its buckets. Each method is a plan (see `_cluster.py`)."""

from __future__ import annotations

import json
import re
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, TypeVar
from urllib.parse import quote

from ._atomic import Check, Get, Line, LineResult, line_bytes, results_of
from ._cluster import (
    ATTEMPT_SHARE,
    MAX_TOGETHER,
    TRANSIENT,
    Cluster,
    Pause,
    Plan,
    Request,
    Together,
    outcome_of,
)
from ._credentials import Credentials
from ._errors import (
    AnnulusError,
    BatchError,
    Outcome,
    error_for,
)
from ._http import Response
from ._inspect import (
    BucketSize,
    ClusterEvent,
    Explanation,
    Groups,
    History,
    KeyGroup,
    Overview,
    build,
    event_of,
    explanation_of,
    history_of,
    overview_of,
)
from ._json import as_bytes, to_json
from ._methods import method
from ._options import (
    NO_CONDITION,
    Duration,
    ReadOptions,
    Settings,
    SettingsPatch,
    WriteOptions,
    as_list,
    check_type,
    consent,
    json_members,
)
from ._progress import Progress
from ._strong import ABSENT, condition_headers, context_of, declarable, idempotency_headers, revision_of
from ._tracing import Trace
from ._values import META, Entry, Key, KeyPage, Merge, region_and_lag

if TYPE_CHECKING:
    from typing_extensions import Unpack

K = TypeVar("K", bound=str | bytes)


@dataclass(eq=False)
class Session:
    """What one user or one piece of work has seen."""

    token: str = field(repr=False)
    contexts: dict[str, str] = field(default_factory=dict, repr=False)
    """The latest context of each key, by path."""


@dataclass(frozen=True)
class BatchReply:
    """The answer to one request of a batch."""

    results: list[dict[str, Any]]
    """One for each line of the request."""
    request_id: str | None


class BaseClient:
    """What the sync and the async client have in common."""

    def __init__(
        self,
        urls: str | Iterable[str],
        timeout: Duration,
        discover: bool,
        credentials: Credentials,
        trace: Trace | None,
    ) -> None:
        self._cluster = Cluster(urls, timeout, discover, credentials=credentials, trace=trace)
        self._session: Session | None = None

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {', '.join(self._cluster.nodes.urls)}>"

    @property
    def session_token(self) -> str | None:
        """The token of this session. Pass it to `session` to continue there, for example in another process."""
        return self._session.token if self._session else None

    @method
    def buckets(self) -> Plan[list[dict[str, Any]]]:
        """Returns all buckets. `declared` is false if a bucket is not declared, but holds keys.

        Only strong buckets have `consistency`. `survives` is `"region"`, `"node"` or `"nothing"`.
        Only a bucket that is moving has `change`: the ID of that change of the ring.
        Only a strong bucket whose keys a standby has left out has `lacks_keys`.
        """
        buckets = yield from self._list("buckets", "/v1/buckets")
        return [{"declared": True} | bucket for bucket in buckets]

    @method
    def nodes(self) -> Plan[list[dict[str, Any]]]:
        """Returns the nodes of the cluster and their states, as one of them sees it."""
        return self._list("nodes", "/v1/cluster")

    @method
    def regions(self) -> Plan[list[dict[str, Any]]]:
        """Returns the regions, and how far each is behind the region of the node that answers.

        `behind_seconds` is the age of the oldest write that a region lacks, and `behind_bytes` the size of all of them.
        `round_trip_ms` says how far away the region is from that node.
        """
        return self._list("regions", "/v1/regions")

    @method
    def pinned_regions(self) -> Plan[list[str]]:
        """Returns the regions that store the buckets without `regions`. The list is empty if all do."""
        response = yield from self._cluster.send(Request("read the ring", "GET", "/v1/ring"), self._cluster.end())
        regions: list[str] = response.json().get("pin", [])
        return regions

    @method
    def pin(self, regions: Iterable[str]) -> Plan[str]:
        """Keeps the buckets without `regions` in these regions. An empty list allows all. Only for administrators.

        Returns the ID of the change of the ring. The copies move in the background.
        """
        return self._change_ring("pin the ring", {"pin": [regions] if isinstance(regions, str) else list(regions)})

    @method
    def accept_loss(self, *, recover: bool = False) -> Plan[str]:
        """Opens the keys that have lost most of their copies. Acknowledged writes may be lost.

        With `recover`, the remaining nodes also decide alone about the ring. Only for administrators. Returns the ID of
        the change of the ring.
        """
        change = {"accept_loss": True} | ({"recover": True} if consent("recover", recover) else {})
        return self._change_ring("accept loss", change)

    @method
    def groups(self) -> Plan[Groups | None]:
        """Returns the state of strong buckets, as one node sees it. `None` if the cluster has never had one."""
        response = yield from self._cluster.send(Request("groups", "GET", "/v1/replication"), self._cluster.end())
        members = response.json().get("groups")
        return build(Groups, members) if members else None

    def _change_ring(self, operation: str, change: Mapping[str, Any]) -> Plan[str]:
        content = to_json(change)
        request = Request(operation, "POST", "/v1/cluster/changes", is_write=True, content=content, attempt_share=1.0)
        response = yield from self._cluster.send(request, self._cluster.end())
        return str(response.json()["id"])

    @method
    def init(self, nodes: int) -> Plan[list[str]]:
        """Forms a cluster of so many empty nodes, unless it exists. Returns its nodes. Needs an administrator."""
        params = {"nodes": str(nodes)}
        request = Request("init", "POST", "/v1/cluster/init", is_write=True, params=params, is_idempotent=True)
        response = yield from self._cluster.send(request, self._cluster.end())
        return [node["name"] for node in response.json()["nodes"]]

    @method
    def overview(self) -> Plan[Overview]:
        """Returns what all nodes report about themselves, and what needs attention. Needs the right to monitor."""
        response = yield from self._cluster.send(Request("overview", "GET", "/v1/overview"), self._cluster.end())
        return overview_of(response.json())

    @method
    def history(self, node: str | None = None) -> Plan[History]:
        """Returns the load of the last hour, of one node or of all. Needs the right to monitor."""
        path = "/v1/history" if node is None else f"/v1/history?node={quote(node, safe='')}"
        response = yield from self._cluster.send(Request("history", "GET", path), self._cluster.end())
        return history_of(response.json())

    @method
    def events(self) -> Plan[list[ClusterEvent]]:
        """Returns what the node that answers has seen happen, the latest first. Needs the right to monitor."""
        response = yield from self._cluster.send(Request("events", "GET", "/v1/events"), self._cluster.end())
        return [event_of(event) for event in response.json()["events"]]

    @method
    def bucket_sizes(self) -> Plan[list[BucketSize]]:
        """Estimates the sizes of buckets from samples of their keys. Needs the right to monitor."""
        response = yield from self._cluster.send(Request("bucket sizes", "GET", "/v1/sizes"), self._cluster.end())
        return [build(BucketSize, size) for size in response.json()["buckets"]]

    @method
    def recording(self) -> Plan[str]:
        """Returns the last events of the node that answers, as JSON lines. Only for administrators."""
        response = yield from self._cluster.send(Request("recording", "GET", "/v1/recording"), self._cluster.end())
        return response.text

    @method
    def consumers(self) -> Plan[list[dict[str, Any]]]:
        """Returns the named consumers of changes, and how far they have come. See `Bucket.changes`."""
        return self._list("consumers", "/v1/consumers")

    @method
    def delete_consumer(self, name: str) -> Plan[None]:
        """Deletes a consumer of changes. The next one with this name begins with the present state of its bucket."""
        check_name("consumer", name)
        request = Request(f"delete consumer {name}", "DELETE", f"/v1/consumers/{name}", True, is_idempotent=True)
        try:
            yield from self._cluster.send(request, self._cluster.end())
        except AnnulusError as error:
            if error.status != 404:
                raise

    def _list(self, what: str, path: str) -> Plan[list[dict[str, Any]]]:
        response = yield from self._cluster.send(Request(f"list {what}", "GET", path), self._cluster.end())
        members: list[dict[str, Any]] = response.json()[what]
        return members


class BaseBucket:
    """What buckets of all kinds have in common."""

    _conflicts = "siblings"
    _merge: Merge | None = None

    def __init__(self, client: BaseClient, name: str) -> None:
        check_name("bucket", name)
        self.name = name
        self._client = client
        self._cluster = client._cluster

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name}>"

    @method
    def delete(
        self,
        key: Key,
        *,
        context: str | None = None,
        if_match: str | None = NO_CONDITION,
        idempotency_key: str | None = None,
        **options: Unpack[WriteOptions],
    ) -> Plan[str]:
        """Deletes a key, whether it has a value or not. Takes the same context and condition as `Bucket.put`.

        Fails with `ConditionFailedError` if a counter has changed since the `context` was read.
        """
        response = yield from self._send(
            "DELETE", key, *self._parameters(options), condition_headers(context, if_match), given_key=idempotency_key
        )
        return context_of(response) if revision_of(response) is None else ABSENT

    @method
    def atomic(
        self, lines: Iterable[Line], *, idempotency_key: str | None = None, timeout: Duration | None = None
    ) -> Plan[list[LineResult]]:
        """Performs all lines or none: `Get`, `Check`, `Put`, `Delete` and `Increment`. Returns a result for each.

        The bucket must be strong. All keys must have the same part in braces, such as `{eve}/cart` and `{eve}/points`.
        A batch has at most 100 lines, and each key once. If a condition fails, `ConditionFailedError` has the `line`.
        """
        lines = as_list(lines, "the lines")
        if not lines:
            return []
        for line in lines:
            check_type(line, Line, "each of the lines", "a Line, such as Put(key, value)")
            check_key(line.key)
        content = b"".join(line_bytes(self.name, as_bytes(line.key), line) for line in lines)
        name, end = f"atomic batch in {self.name}", self._cluster.end(timeout)
        is_write = not all(isinstance(line, Get | Check) for line in lines)
        headers = idempotency_headers(idempotency_key, end - self._cluster.now()) if is_write else {}
        if not self._cluster.consistencies.is_strong(self.name):
            yield from self._cluster.require_strong(name, self.name, end)
        # An eventual bucket refuses the batch, so a retry is always safe.
        request = Request(name, "POST", "/v1/batch", is_write, {"atomic": "true"}, headers, content, is_idempotent=True)
        request = replace(request, key=self._place(lines[0].key), bucket=self.name)
        return results_of((yield from self._cluster.send(request, end)))

    @method
    def group(self, key: Key, *, timeout: Duration | None = None) -> Plan[KeyGroup | None]:
        """Returns the group of a key, with its leader. `None` if the bucket is not strong."""
        request = Request(f"locate {self._full(key)}", "GET", self._path("/v1/ring", key))
        members = (yield from self._cluster.send(request, self._cluster.end(timeout))).json().get("group")
        return build(KeyGroup, members) if members else None

    @method
    def explain(self, key: Key, *, timeout: Duration | None = None) -> Plan[Explanation]:
        """Compares all copies of a key, whether it has a value or not. Unlike a read, this repairs nothing."""
        path = self._path("/v1/explain", key)
        request = Request(f"explain {self._full(key)}", "GET", path)
        members = (yield from self._cluster.send(request, self._cluster.end(timeout))).json()
        return explanation_of(members, text_or_bytes(members["key"]))

    @method
    def declare(self, *, confirm: bool = False, **settings: Unpack[Settings]) -> Plan[None]:
        """Declares the bucket. Settings that you leave out stay as they are. In a new bucket, they get their defaults.

        Counters, sets, maps and strong buckets must be declared before their use.

        Another `n` or other `regions` move a bucket that has keys, and `regions={}` gives regions up. The call does not
        wait for the move. Until it has ended, `Client.buckets` shows its ID as `change`.

        A change that drops copies or a region of a bucket with keys needs `confirm`. Otherwise it fails with the
        status 409, and the error says what would go.
        """
        # If `siblings` were named, a forgotten `conflicts` would change an `lww` bucket that has keys.
        kind = None if self._conflicts == "siblings" else self._conflicts
        document = json_members({"conflicts": kind, **declarable(settings)})
        if "ttl" in settings:
            document.setdefault("ttl", None)  # `None` means never. Without the member, the bucket would keep its `ttl`.
        return self._configure("declare", "PUT", to_json(document), confirm)

    @method
    def declaration(self) -> Plan[dict[str, Any] | None]:
        """Returns the bucket's declaration, or `None` if it is not declared. Any right in the bucket is enough."""
        return self._declaration()

    def _declaration(self) -> Plan[dict[str, Any] | None]:
        request = Request(f"read the declaration of {self.name}", "GET", f"/v1/buckets/{self.name}")
        try:
            response = yield from self._cluster.send(request, self._cluster.end())
        except AnnulusError as error:
            if error.type != "urn:annulus:problem:no-such-bucket":
                raise
            return None
        self._cluster.consistencies.learn_from_declaration(self.name, response)
        return {"declared": True, **response.json()}

    @method
    def configure(self, *, confirm: bool = False, **settings: Unpack[SettingsPatch]) -> Plan[None]:
        """Changes these settings, and keeps the others. `None` gives one its default. `confirm` is as in `declare`."""
        document = dict.fromkeys(settings) | json_members(settings)
        if self._conflicts != "siblings":
            document.setdefault("conflicts", self._conflicts)
        return self._configure("configure", "PATCH", to_json(document), confirm)

    @method
    def undeclare(self) -> Plan[None]:
        """Removes the bucket's declaration. This fails while the bucket holds keys."""
        return self._configure("undeclare", "DELETE")

    def _configure(self, operation: str, verb: str, content: bytes = b"", confirm: bool = False) -> Plan[None]:
        path, params = f"/v1/buckets/{self.name}", consent("confirm", confirm)
        # The node may wait for a change of the ring, and no second attempt follows one without an answer.
        request = Request(f"{operation} {self.name}", verb, path, True, params, content=content, attempt_share=1.0)
        response = yield from self._cluster.send(request, self._cluster.end())
        self._cluster.consistencies.learn_from_declaration(self.name, response)

    @method
    def clear(self, **options: Unpack[WriteOptions]) -> Plan[int]:
        """Deletes all keys, and returns how many there were. Keys that are written at the same time may stay."""
        start, count = None, 0
        reading: ReadOptions = {"timeout": options["timeout"]} if "timeout" in options else {}
        keys: list[Key] = []
        while True:
            page = yield from self._page("", start, reading)
            keys += page.keys
            start = page.next
            if start is None or len(keys) >= CLEAR_TOGETHER:
                yield from self._batch("delete", {key: {} for key in keys}, options)
                count += len(keys)
                keys = []
            if start is None:
                return count

    @method
    def key_page(self, prefix: Key = "", start: str | None = None, **options: Unpack[ReadOptions]) -> Plan[KeyPage]:
        """Returns one page of `keys`, with the region that has answered. `start` is `next` of the page before."""
        return self._page(prefix, start, options)

    def _page(self, prefix: Key, start: str | None, options: ReadOptions) -> Plan[KeyPage]:
        params, end = self._parameters(options)
        params |= {"prefix": as_bytes(prefix, "the prefix")} | ({"start": start} if start else {})
        request = Request(f"list {self.name}", "GET", f"/v1/kv/{self.name}", params=params)
        response = yield from self._cluster.send(request, end)
        page = response.json()
        return KeyPage([text_or_bytes(key) for key in page["keys"]], page["next"], *region_and_lag(response))

    def _parameters(self, options: Mapping[str, Any]) -> tuple[dict[str, Key], float]:
        """The parameters of a request, and when the call must have ended."""
        params: dict[str, Key] = {name: str(value).lower() for name, value in json_members(options).items()}
        return params, self._cluster.end(options.get("timeout"))

    def _entry(self, key: Key, params: Mapping[str, Key], end: float, merge: Merge | None = None) -> Plan[Entry]:
        response = yield from self._send("GET", key, params, end)
        return Entry.from_response(self._full(key), response, merge)

    def _operate(
        self,
        operation: str,
        key: Key,
        options: WriteOptions,
        arguments: Mapping[str, Key],
        content: Key = b"",
        given_key: str | None = None,
    ) -> Plan[Response]:
        """Changes a counter, set or map."""
        content = as_bytes(content, "an element or a value")
        params, end = self._parameters(options)
        headers = {}
        if operation in ("remove", "unset"):
            # A removal affects only what was seen. The coordinator may be behind, so a quorum is asked first.
            seen = yield from self._entry(key, {}, end)
            headers = condition_headers(seen.context)
        parameters = {"op": operation, **arguments, **params}
        return (yield from self._send("POST", key, parameters, end, headers, content, given_key=given_key))

    def _send(
        self,
        verb: str,
        key: Key,
        params: Mapping[str, Key],
        end: float,
        headers: Mapping[str, str] | None = None,
        content: bytes = b"",
        is_idempotent: bool = False,
        given_key: str | None = None,
    ) -> Plan[Response]:
        """Sends a request about a key, as part of the session if there is one. `given_key` is an idempotency key."""
        path = self._path("/v1/kv", key)
        headers = dict(headers or {})
        session = self._client._session
        if session:
            headers["annulus-session"] = session.token
            if verb in ("PUT", "DELETE") and path in session.contexts and self._conflicts == "siblings":
                if not self._cluster.consistencies.is_strong(self.name):
                    headers.setdefault("annulus-context", session.contexts[path])
        if verb != "GET" and (given_key is not None or self._may_be_strong(headers)):
            headers |= idempotency_headers(given_key, end - self._cluster.now())
        for name, text in headers.items():
            check_type(text, str, name, "str")
            if not re.fullmatch(r"[\w-]+", name, re.ASCII) or not text.isprintable() or text != text.strip():
                # Tokens must not get into logs.
                shown = f"{name}: {text!r}" if name.startswith(META) else name
                raise ValueError(f"{shown} cannot be sent as an HTTP header. Nothing was written")
        operation = as_text(params.get("op", verb.lower()))
        name = f"{operation} {self._full(key)}"
        place = self._place(key)
        request = Request(
            name, verb, path, verb != "GET", params, headers, content, place, is_idempotent, bucket=self.name
        )
        response = yield from self._cluster.send(request, end)
        if session:
            session.token = response.headers.get("annulus-session", session.token)
            if "annulus-context" in response.headers:
                session.contexts[path] = response.headers["annulus-context"]
            else:
                session.contexts.pop(path, None)
        return response

    def _may_be_strong(self, headers: Mapping[str, str]) -> bool:
        """Whether a strong bucket might get this write, and accept it."""
        is_eventual = self._cluster.consistencies.is_eventual(self.name)
        return not is_eventual and self._conflicts not in ("set", "map") and "annulus-context" not in headers

    def _batch(
        self, operation: str, members: Mapping[K, Mapping[str, str]], options: Mapping[str, Any]
    ) -> Plan[dict[K, Entry]]:
        """Performs an operation on each key. Returns what a `get` has found."""
        timeout = self._cluster.timeout(options.get("timeout"))
        common = {"op": operation, "bucket": self.name, **json_members(options)}
        to_json(common)  # Checks the options once. The rest of a line is base64.
        lines = {
            key: json.dumps({**common, "key_base64": base64(as_bytes(key)), **its}).encode() + b"\n"
            for key, its in members.items()
        }
        entries: dict[K, Entry] = {}
        errors: dict[K, AnnulusError] = {}
        progress = Progress(timeout, self._cluster.now)
        while lines:
            again = {}
            groups = list(chunks(lines))
            plans = [self._send_batch(operation, [lines[key] for key in keys], timeout, progress) for keys in groups]
            replies = (yield Together(plans)) if len(plans) > 1 else [(yield from plans[0])]
            for keys, reply in zip(groups, replies, strict=True):
                if reply is None:
                    problem = {"title": "it was not sent, because the requests before it have failed"}
                    outcome: Outcome | None = None if operation == "get" else "none"
                    unsent = error_for(f"{operation} {len(keys)} keys of {self.name}", problem, None, outcome)
                    errors |= {key: unsent for key in keys if key not in errors}
                    continue
                if isinstance(reply, AnnulusError):
                    errors |= dict.fromkeys(keys, reply)
                    continue
                for key, result in zip(keys, reply.results, strict=True):
                    status = result["status"]
                    if "context" in result or status in (200, 204) or (status == 404 and "etag" in result):
                        entries[key] = Entry.from_result(self._full(key), result, self._merge)
                        errors.pop(key, None)
                        progress.advance()  # It takes long to go through millions of results.
                        continue
                    outcome = None if operation == "get" else outcome_of(result["problem"], status)
                    name = f"{operation} {self._full(key)}"
                    errors[key] = error_for(name, result["problem"], status, outcome, request_id=reply.request_id)
                    if status in TRANSIENT and outcome != "unknown":
                        again[key] = lines[key]
            lines = again
            if lines and progress.may_repeat(BATCH_PAUSE):
                yield Pause(BATCH_PAUSE)
            else:
                break
        if errors:
            raise BatchError(operation, self.name, len(members), errors)
        return entries

    def _send_batch(
        self, operation: str, lines: list[bytes], timeout: float, progress: Progress
    ) -> Plan[BatchReply | AnnulusError | None]:
        """Sends one request of a batch. Its time begins now. Returns `None` if the call has given up before."""
        if not progress.may_send():
            return None
        name = f"{operation} {len(lines)} keys of {self.name}"
        is_write = operation != "get"
        # A write without an answer is not sent again, so it needs to leave no time for other nodes.
        share = 1.0 if is_write else ATTEMPT_SHARE
        request = Request(name, "POST", "/v1/batch", is_write, content=b"".join(lines), attempt_share=share)
        try:
            response = yield from self._cluster.send(request, self._cluster.end(timeout))
        except AnnulusError as error:
            if error.status and error.status not in TRANSIENT:
                progress.advance()
            elif error.outcome != "unknown":
                progress.end()
            return error
        results = [json.loads(line) for line in response.content.splitlines()]
        if any(result["status"] not in TRANSIENT for result in results):
            progress.advance()
        return BatchReply(results, response.request_id)

    def _convert(self, value: Any) -> Any:
        """Makes what `get` returns out of the JSON value of a key."""
        return value

    def _path(self, route: str, key: Key) -> str:
        check_key(key)
        # Proxies may resolve the segments "." and "..", like a browser.
        segments = quote(key, safe="/").split("/")
        return "/".join(s.replace(".", "%2E") if s in (".", "..") else s for s in [route, self.name, *segments])

    def _place(self, key: Key) -> bytes:
        """What decides about the owners of a key."""
        return as_bytes(self.name) + b"\0" + as_bytes(key)

    def _full(self, key: Key) -> str:
        """The bucket and key, for messages."""
        return f"{self.name}/{as_text(key)}"


CLEAR_TOGETHER = 10_000
"""Keys that `clear` lists before it deletes them."""

BATCH_PAUSE = 0.2
"""Seconds to wait before the failed operations of a batch are sent again."""

MAX_BATCH_BYTES = 64 * 1024
"""A node stops reading while its results wait to be received, and the client receives only after it has sent all. So a
batch must fit into the buffers of a connection. A single operation may be larger: its result comes after its end."""


MIN_BATCH_BYTES = 8 * 1024
"""Smaller batches are not divided to send them at the same time."""


def chunks(lines: Mapping[K, bytes]) -> Iterator[list[K]]:
    """Divides the lines into batches of at most `MAX_BATCH_BYTES`, or of one line."""
    share = sum(map(len, lines.values())) // MAX_TOGETHER + 1
    limit = min(max(share, MIN_BATCH_BYTES), MAX_BATCH_BYTES)
    keys: list[K] = []
    size = 0
    for key, line in lines.items():
        if keys and size + len(line) > limit:
            yield keys
            keys, size = [], 0
        keys.append(key)
        size += len(line)
    yield keys


def check_name(what: str, name: str) -> None:
    """Refuses names that the nodes refuse, or that would become another path."""
    if not isinstance(name, str) or not re.fullmatch(r"[a-zA-Z0-9._-]{1,64}", name) or name in (".", ".."):
        raise ValueError(f"invalid {what} name {name!r}: use 1 to 64 characters of a-z A-Z 0-9 . _ -, but not . or ..")


def check_key(key: Key) -> None:
    if not as_bytes(key):
        raise ValueError("a key must not be empty")


def text_or_bytes(member: Any) -> Key:
    """A key, element or field in JSON. It is base64 if it is not UTF-8."""
    return b64decode(member["base64"]) if isinstance(member, dict) else member


def as_text(key: Key) -> str:
    return key if isinstance(key, str) else key.decode(errors="backslashreplace")


def base64(data: bytes) -> str:
    return b64encode(data).decode()
