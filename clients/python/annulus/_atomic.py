"""The lines of an atomic batch, and their results."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass
from datetime import datetime
from typing import Any

from ._http import Response
from ._json import to_json
from ._methods import checked
from ._options import NO_CONDITION, Duration, etag_to_match, json_members
from ._values import Key, Version, checked_meta, encode, parse_time


@dataclass(frozen=True)
class Line:
    """A line of an atomic batch. The batch takes effect only if the conditions of all its lines hold."""

    key: Key
    _: KW_ONLY
    if_match: str | None = NO_CONDITION
    """The key must have this ETag. A key without a value matches none."""
    if_absent: bool = False
    """The key must have no value."""

    def _members(self) -> dict[str, Any]:
        raise NotImplementedError


@checked
@dataclass(frozen=True)
class Get(Line):
    """Reads a key. All reads of a batch see one moment."""

    def _members(self) -> dict[str, Any]:
        return {"op": "get"}


@checked
@dataclass(frozen=True)
class Check(Line):
    """Only tests its condition."""

    def _members(self) -> dict[str, Any]:
        return {"op": "check"}


@checked
@dataclass(frozen=True)
class Put(Line):
    """Stores a value, as `Bucket.put`."""

    value: Any
    _: KW_ONLY
    ttl: Duration | None = None
    content_type: str | None = None
    meta: Mapping[str, str] | None = None

    def _members(self) -> dict[str, Any]:
        content, usual_type = encode(self.value)
        members = {"op": "put", "value": b64encode(content).decode(), "content_type": self.content_type or usual_type}
        return {**members, "ttl": self.ttl, "meta": checked_meta(self.meta) or None}


@checked
@dataclass(frozen=True)
class Delete(Line):
    """Deletes a key."""

    def _members(self) -> dict[str, Any]:
        return {"op": "delete"}


@checked
@dataclass(frozen=True)
class Increment(Line):
    """Adds to a counter, as `CounterBucket.increment`."""

    by: int = 1
    _: KW_ONLY
    ttl: Duration | None = None

    def _members(self) -> dict[str, Any]:
        return {"op": "increment", "by": self.by, "ttl": self.ttl}


@dataclass(frozen=True)
class LineResult:
    """The result of one line of an atomic batch."""

    value: Any
    """What a `Get` has found, or the new count after an `Increment`. Otherwise `None`."""
    etag: str | None
    """Pass it as `if_match`."""
    revision: int | None
    """The revision that the line has read or written. All writes of a batch have the same."""
    expires: datetime | None = None


def line_bytes(bucket: str, key: bytes, line: Line) -> bytes:
    members = {"bucket": bucket, "key_base64": b64encode(key).decode(), **line._members()}
    members |= {"if_match": etag_to_match(line.if_match), "if_none_match": "*" if line.if_absent else None}
    return to_json(json_members(members)) + b"\n"


def results_of(response: Response) -> list[LineResult]:
    results = []
    for members in map(json.loads, response.content.splitlines()):
        value = Version.from_json(members).value if "value" in members else members.get("count")
        results.append(
            LineResult(value, members.get("etag"), members.get("revision"), parse_time(members.get("expires")))
        )
    return results
