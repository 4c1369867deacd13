"""Follows the changes of a bucket: page after page, from any node, and again after failures. Does no I/O."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal

from ._buckets import base64, check_name, text_or_bytes
from ._cluster import TRANSIENT, Pause, Plan, Request, T, log
from ._errors import AnnulusError, TokenTooOldError, UnauthenticatedError, error_for
from ._http import Response
from ._json import as_bytes, to_json
from ._options import Duration, seconds
from ._strong import ABSENT
from ._values import Entry, Key, Version, region_and_lag

if TYPE_CHECKING:
    from ._buckets import BaseBucket

LONGEST_WAIT = 10.0
"""Seconds that a node may wait for a change. Then it answers, which shows that it is alive."""

FIRST_PAGE, LARGEST_PAGE = 16, 1000
"""Changes that the reader gets with one request."""

PAGE_TIME = 0.5
"""Seconds that a reader should need for a page. If it crashes, it gets the changes of the page again."""

STORE_EVERY, STORE_EVERY_IDLE = 1.0, 60.0
"""Seconds between two stored positions of a consumer. Without changes, a new position only frees the nodes' logs."""

TOKEN_WAIT, TOKEN_PAUSE = 10.0, 0.1
"""Seconds to wait for a new token in the token file, and between two reads of it. `annulus account token NAME > file`
ends open requests before it writes the file."""


@dataclass(frozen=True)
class Change(Entry):
    """The new state of a key. Several changes in a short time may be one."""

    key: Key = ""
    id: str = ""
    """A change that is repeated has the same `id`."""
    reason: Literal["deleted", "expired"] | None = None
    """Why the key has no value any more."""
    convert: Callable[[Any], Any] = field(default=lambda value: value, repr=False, compare=False)

    @property
    def is_deleted(self) -> bool:
        """Whether the key has no value any more."""
        return not self.versions

    @property
    def value(self) -> Any:
        """What `get` would return at that moment."""
        return self.convert(super().value) if self.versions else None


@dataclass(frozen=True)
class FeedOptions:
    since: str | int | None
    consumer: str | None
    prefix: Key
    part: str
    values: bool
    timeout: Duration | None


class Feed:
    """One reader of changes, and how far it has come."""

    def __init__(self, bucket: BaseBucket, options: FeedOptions) -> None:
        as_bytes(options.prefix, "the prefix")
        if options.consumer is not None:
            check_name("consumer", options.consumer)
        self._bucket = bucket
        self._cluster = bucket._cluster
        self._options = options
        self._timeout = None if options.timeout is None else seconds(options.timeout)
        self._name = f"changes of {bucket.name}"
        self.token: str | None = None
        """Everything before it was processed."""
        self.region: str | None = None
        self.behind_seconds: int | None = None
        """Both are those of the present page."""
        self._next_token: str | None = None
        """The token at the end of the present page."""
        self._whole_tokens: set[str | None] = set()
        """Those among the latest tokens that are not in the middle of an atomic batch."""
        self._limit = FIRST_PAGE
        self._changes: deque[Change] = deque()
        """The rest of the page."""
        self._returned: list[tuple[Key, str]] = []
        """Keys and ids of the changes after `token` that the reader has."""
        self._processed = 0
        """How many of them were processed."""
        self._began_at = self._located_at = 0.0
        """When the reader got the first of them, and when `locate` last looked for the position."""
        self._in_snapshot = False
        self._stored_token: str | None = None
        self._stored_at = 0.0
        self._has_news = False
        """Whether there were changes since the last stored position."""
        self._was_accepted = False
        """Whether a node has accepted the client's credentials."""
        self._waits_for_token = self._timeout != 0 and self._cluster.credentials.has_token_file

    @property
    def is_whole(self) -> bool:
        return self.token in self._whole_tokens

    def start(self) -> Plan[None]:
        """Finds the token to begin with, so that no later change is missed."""
        if self.token is not None:
            return
        since, consumer = self._options.since, self._options.consumer
        if consumer is not None:
            position = yield from self._position(consumer)
            self.token = self._stored_token = position["token"] or "0"
            self._stored_at = self._cluster.now()
        elif since is None or since == "now":
            self.token = yield from self._now()
        else:
            self.token = "0" if since in (0, "beginning") else str(since)

    def next(self) -> Plan[Change | None]:
        """The next change. `None` if there was none before the timeout."""
        self.finish()
        yield from self.start()
        end = None if self._timeout is None else self._cluster.now() + self._timeout
        if self._changes and self._cluster.now() - max(self._located_at, self._stored_at) >= STORE_EVERY:
            # The reader is slow. Without this, it would never get on if it always crashed before the end of a page.
            yield from self.locate()
            yield from self.store()
        while not self._changes:
            self._end_page()
            yield from self.store()
            left = LONGEST_WAIT if end is None else max(0.0, end - self._cluster.now())
            if self._has_news and self._options.consumer:
                left = min(left, STORE_EVERY)
            try:
                yield from self._read(min(left, LONGEST_WAIT))
            except AnnulusError as error:
                if isinstance(error, TokenTooOldError):
                    error.args = (f"{error} {self._advice()}",)
                is_over = end is not None and self._cluster.now() >= end
                if is_over or (error.status and error.status not in TRANSIENT):
                    raise
                log.warning("%s. The client tries again", error)
                yield Pause(1.0)
                continue
            is_over = end is not None and self._cluster.now() >= end
            if is_over and not self._changes and not self._in_snapshot:
                if self._options.part != "1/1" and self._limit < LARGEST_PAGE:
                    # The token may be from within a snapshot. There, a small page can lack keys of this part.
                    self._limit = LARGEST_PAGE
                    continue
                self.token = self._next_token
                yield from self.store(at_once=True)
                return None
        change = self._changes[0]
        self._returned.append((change.key, change.id))
        return self._changes.popleft()

    def finish(self) -> None:
        """The reader has processed what it got."""
        self._processed = len(self._returned)

    def stop(self) -> Plan[None]:
        """The reader asks for no more changes."""
        self._waits_for_token = False
        yield from self.locate()
        yield from self.store(at_once=True)

    def locate(self) -> Plan[None]:
        """Moves the token to the end of the processed changes, also within a page. If that fails, some are repeated."""
        self._located_at = self._cluster.now()
        end, processed = self._next_token, self._returned[: self._processed]
        if not self._changes and len(processed) == len(self._returned):
            self.token = end or self.token
        if not self._changes or not processed:
            return
        try:
            events, _ = yield from self._events({"since": self.token or "0", "limit": str(len(processed))})
        except AnnulusError as error:
            log.warning("%s. The position stays at an earlier change", error)
            return
        # If a key has changed again, the same number of changes ends elsewhere.
        if {(text_or_bytes(event["key"]), event["id"]) for event in events if "key" in event} == set(processed):
            self.token = events[-1]["token"]
            del self._returned[: len(processed)]
            self._processed = 0
            self._began_at = self._cluster.now()

    def _end_page(self) -> None:
        """All changes of the page were processed."""
        self.token = self._next_token or self.token
        if self._returned:
            time = max(self._cluster.now() - self._began_at, 0.001)
            fitting = int(len(self._returned) * PAGE_TIME / time)
            self._limit = max(1, min(fitting, 2 * self._limit, LARGEST_PAGE))
            self._returned, self._processed = [], 0
        elif self._in_snapshot:
            self._limit = min(2 * self._limit, LARGEST_PAGE)

    def store(self, at_once: bool = False) -> Plan[None]:
        """Stores the position of a consumer, if it is time for that."""
        consumer = self._options.consumer
        age = self._cluster.now() - self._stored_at
        is_due = at_once or age >= (STORE_EVERY if self._has_news else STORE_EVERY_IDLE)
        if consumer is None or self.token in (None, "0", self._stored_token) or not is_due:
            return
        try:
            yield from self._put(consumer, {"token": self.token})
        except AnnulusError as error:
            if at_once or (error.status and error.status not in TRANSIENT):
                raise
            log.warning("%s. The client tries again", error)
        else:
            self._stored_token, self._has_news = self.token, bool(self._changes)
        self._stored_at = self._cluster.now()

    def _advice(self) -> str:
        if self._options.consumer:
            first = f"Call client.delete_consumer({self._options.consumer!r}), and follow the bucket again."
        else:
            first = 'Follow the bucket again with since="beginning".'
        return f"{first} This returns all present keys. Those that it does not return are deleted."

    def _position(self, consumer: str) -> Plan[Any]:
        """What the cluster knows about a consumer. Creates it if necessary."""
        request = Request(f"consumer {consumer}", "GET", f"/v1/consumers/{consumer}")
        try:
            found = (yield from self._send(request)).json()
        except AnnulusError as error:
            if error.status != 404:
                raise
            members: dict[str, Any] = {"part": self._options.part, "prefix": json_key(self._options.prefix)}
            if self._options.since == "now":
                members = {"token": (yield from self._now())}
            return (yield from self._put(consumer, members)).json()
        asked = (self._bucket.name, self._options.prefix or "", self._options.part)
        stored = (found["bucket"], text_or_bytes(found["prefix"]), found["part"])
        if asked != stored:
            raise ValueError(
                f"consumer {consumer!r} follows bucket {stored[0]!r} with prefix {stored[1]!r} and part {stored[2]!r}. "
                "Use another name, or delete it with client.delete_consumer()"
            )
        return found

    def _put(self, consumer: str, members: Mapping[str, Any]) -> Plan[Response]:
        content = to_json({"bucket": self._bucket.name, **members})
        path = f"/v1/consumers/{consumer}"
        request = Request(f"store consumer {consumer}", "PUT", path, True, content=content, is_idempotent=True)
        return (yield from self._renewing(lambda: self._send(request)))

    def _now(self) -> Plan[str]:
        events, _ = yield from self._events({"since": "now"})
        token: str = events[-1]["token"]
        return token

    def _events(self, params: Mapping[str, Key], wait: float = 0) -> Plan[tuple[list[Any], Response]]:
        """Reads a page. Its last event has the token."""
        options = self._options
        params = {**params, **({"prefix": options.prefix} if options.prefix else {}), "part": options.part}
        request = Request(self._name, "GET", f"/v1/changes/{self._bucket.name}", params=params, wait=wait or None)

        def page() -> Plan[tuple[list[Any], Response]]:
            response = yield from self._send(request)
            events = [json.loads(line) for line in response.content.splitlines()]
            problem = next((event["error"] for event in events if "error" in event), None)
            if problem is not None:
                raise error_for(self._name, problem, problem.get("status"), None, request_id=response.request_id)
            whole = {event["token"] for event in events if event.get("whole")}
            self._whole_tokens = (self._whole_tokens & {self.token, self._next_token}) | whole
            return events, response

        return (yield from self._renewing(page))

    def _send(self, request: Request) -> Plan[Response]:
        response = yield from self._cluster.send(request, self._cluster.end() + (request.wait or 0))
        self._was_accepted = True
        return response

    def _renewing(self, plan: Callable[[], Plan[T]]) -> Plan[T]:
        """Repeats a refused plan as soon as the token file has another token."""
        credentials = self._cluster.credentials
        while True:
            sent = credentials.authorization
            try:
                return (yield from plan())
            except UnauthenticatedError:
                end = self._cluster.now() + TOKEN_WAIT
                while not credentials.renew(sent):
                    if not (self._was_accepted and self._waits_for_token) or self._cluster.now() >= end:
                        raise
                    yield Pause(TOKEN_PAUSE)

    def _read(self, wait: float) -> Plan[None]:
        """Reads the next page. Waits for the first change."""
        params = {"since": self.token or "0", "limit": str(self._limit)}
        if wait >= 0.001:
            params |= {"mode": "poll", "timeout": f"{int(wait * 1000)}ms"}
        if self._options.values:
            params["include"] = "value"
        events, response = yield from self._events(params, wait)
        self.region, self.behind_seconds = region_and_lag(response)
        for event in events:
            if "token" in event:
                self._next_token = event["token"]
            elif event["op"] == "snapshot":
                self._in_snapshot = event["state"] == "begin"
            else:
                self._changes.append(self._change(event))
        self._has_news = self._has_news or bool(self._changes)
        self._began_at = self._located_at = self._cluster.now()

    def _change(self, event: Mapping[str, Any]) -> Change:
        if event["op"] not in ("put", "delete"):
            raise AnnulusError(f"{self._name}: this version of the client does not know the event {event['op']!r}")
        key = text_or_bytes(event["key"])
        versions = [] if event["op"] == "delete" else event.get("versions") or [event]
        return Change(
            self._bucket._full(key),
            [Version.from_json(version) for version in versions],
            event.get("context") or (str(event["revision"]) if versions else ABSENT),
            event.get("etag"),
            self._bucket._merge,
            region=self.region,
            behind_seconds=self.behind_seconds,
            revision=event.get("revision"),
            key=key,
            id=event["id"],
            reason=event.get("reason"),
            convert=self._bucket._convert if self._options.values else lambda value: value,
        )


def json_key(key: Key) -> Any:
    """A key in JSON. The reverse of `text_or_bytes`."""
    return key if isinstance(key, str) else {"base64": base64(key)}
