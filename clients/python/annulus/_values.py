"""Converts between Python values and stored bytes, and describes what a key holds."""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timezone
from email.utils import parsedate_to_datetime
from functools import reduce
from typing import Any

from ._errors import SiblingsError
from ._http import Response
from ._json import as_bytes, check, to_json
from ._options import check_type
from ._strong import ABSENT, context_of, revision_of

Key = str | bytes
"""A key: text, which is stored as UTF-8, or any bytes."""

Merge = Callable[[Any, Any], Any]

META = "annulus-meta-"


def encode(value: Any) -> tuple[bytes, str]:
    """Returns the bytes to store and their content type."""
    if value is None:
        raise TypeError("None means that a key has no value, so it cannot be stored. To remove a key, use delete()")
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value), "application/octet-stream"
    if isinstance(value, str):
        return as_bytes(value, "the value"), "text/plain; charset=utf-8"
    return to_json(value), "application/json"


def checked_meta(meta: Mapping[str, str] | None) -> dict[str, str]:
    """Refuses metadata whose names or values are not text."""
    if meta is None:
        return {}
    check_type(meta, Mapping, "meta", "a dictionary")
    for name, text in meta.items():
        check_type(text, str, f"meta[{name!r}]", "str")
    check({"meta": dict(meta)})
    return dict(meta)


def decode(data: bytes, content_type: str) -> Any:
    """The reverse of `encode`. Other programs may store values that do not match their type: they stay bytes."""
    kind = content_type.partition(";")[0].strip().lower()
    try:
        if kind == "application/json" or kind.endswith("+json"):
            return json.loads(data)
        # curl says that it sends a form, unless it is told otherwise.
        if kind.startswith("text/") or kind == "application/x-www-form-urlencoded":
            return data.decode()
    except ValueError:
        pass
    return data


def time_of(text: str) -> datetime:
    # Before Python 3.11, fromisoformat() does not know the suffix Z.
    return datetime.fromisoformat(text.replace("Z", "+00:00"))


def parse_time(text: str | None) -> datetime | None:
    return time_of(text) if text else None


def time_text(time: datetime) -> str:
    """A time as the nodes write it."""
    return time.astimezone(timezone.utc).isoformat(timespec="milliseconds").replace("+00:00", "Z")


@dataclass(frozen=True)
class Version:
    """One of the values that a key holds."""

    value: Any
    content_type: str
    meta: Mapping[str, str]
    modified: datetime | None
    expires: datetime | None = None
    """When the value expires. `None` for never."""

    @classmethod
    def from_json(cls, members: Mapping[str, Any]) -> Version:
        content_type = members.get("content_type") or ""
        # Events have no value if they were asked for without.
        value = decode(b64decode(members["value"]), content_type) if "value" in members else None
        modified, expires = parse_time(members.get("modified")), parse_time(members.get("expires"))
        return cls(value, content_type, members.get("meta") or {}, modified, expires)


@dataclass(frozen=True)
class Entry:
    """What a key holds: no version, one, or several that were written concurrently (siblings)."""

    name: str
    """The bucket and key."""
    versions: list[Version]
    context: str
    """Stands for what was read. Pass it to `put` or `delete` to replace exactly that. It is URL-safe text, so it can
    be kept in a form or a cookie. In a strong bucket, that write fails if the key has changed since."""
    etag: str | None
    """Changes with each change of the key. Pass it to `put` or `delete` as `if_match`."""
    merge: Merge | None = field(default=None, repr=False)
    region: str | None = field(default=None, compare=False)
    """The region whose copies have answered. `None` if the bucket has no `regions`."""
    revision: int | None = field(default=None, kw_only=True)
    """In a strong bucket: a number that rises with each change of the key. `None` if a read has found no value."""
    is_stale: bool = field(default=False, compare=False, kw_only=True)
    """Whether one copy of a strong bucket has answered alone, because of the option `stale`."""
    behind_seconds: int | None = field(default=None, compare=False, kw_only=True)
    """The answer may lack what other regions wrote in this many seconds. `None` unless the region is behind."""

    @property
    def value(self) -> Any:
        """The value, or `None` if there is none. Siblings are merged."""
        values = [version.value for version in self.versions]
        if len(values) > 1 and self.merge is None:
            raise SiblingsError(self)
        return reduce(self.merge, values) if self.merge and values else next(iter(values), None)

    @property
    def expires(self) -> datetime | None:
        """When the key has no value any more. `None` for never."""
        times = [version.expires for version in self.versions]
        known = [time for time in times if time]
        return max(known) if known and len(known) == len(times) else None

    @classmethod
    def from_response(cls, name: str, response: Response, merge: Merge | None) -> Entry:
        headers = response.headers
        if response.status == 404:
            versions = []
        elif response.status == 300:
            versions = [Version.from_json(sibling) for sibling in response.json()["siblings"]]
        else:
            content_type = headers.get("content-type", "")
            meta = {name.removeprefix(META): text for name, text in headers.items() if name.startswith(META)}
            modified = parse_date(headers.get("last-modified"))
            expires = parse_time(headers.get("annulus-expires"))
            versions = [Version(decode(response.content, content_type), content_type, meta, modified, expires)]
        region, behind = region_and_lag(response)
        entry = (name, versions, context_of(response), headers.get("etag"), merge, region)
        return cls(*entry, revision=revision_of(response), is_stale="annulus-stale" in headers, behind_seconds=behind)

    @classmethod
    def from_result(cls, name: str, result: Mapping[str, Any], merge: Merge | None) -> Entry:
        """From a result line of a batch. Strong buckets send no context, so the revision takes its place."""
        found = [result] if result["status"] == 200 else result.get("siblings", [])
        versions = [Version.from_json(version) for version in found]
        revision = result.get("revision")
        context = result.get("context", str(revision or ABSENT))
        entry = (name, versions, context, result.get("etag"), merge)
        return cls(*entry, region=result.get("region"), revision=revision, behind_seconds=result.get("behind"))


@dataclass(frozen=True)
class KeyPage:
    """One page of a listing."""

    keys: list[Key]
    next: str | None
    """Pass it as `start` to get the next page. `None` after the last one."""
    region: str | None
    """As `Entry.region`."""
    behind_seconds: int | None
    """As `Entry.behind_seconds`."""


@dataclass(frozen=True)
class Written:
    """What a write has made of a key."""

    context: str
    """For the next write."""
    etag: str | None
    """In a strong bucket: pass it to the next write as `if_match`."""
    revision: int | None
    """In a strong bucket: a number that rises with each change of the key."""


def region_and_lag(response: Response) -> tuple[str | None, int | None]:
    """The region that has answered, and the seconds that it is behind."""
    behind = response.headers.get("annulus-behind")
    return response.headers.get("annulus-region"), int(behind) if behind else None


def parse_date(text: str | None) -> datetime | None:
    """The date in an HTTP header."""
    return parsedate_to_datetime(text) if text else None
