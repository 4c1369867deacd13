"""How requests to strong buckets differ, and how the client recognises their answers."""

from __future__ import annotations

import math
import re
import secrets
from collections.abc import Mapping
from typing import Any

from ._http import Response
from ._options import NO_CONDITION, check_type, etag_to_match

ABSENT = "0"
"""The context of a key without a value. That of any other key in a strong bucket is its revision."""

REMEMBER_MARGIN, LONGEST_REMEMBER = 30, 24 * 3600
"""Seconds for which nodes remember an answer after its call has ended, and the most that they accept."""

ONLY_EVENTUAL = ("r", "w", "sloppy", "durability", "max_siblings")
"""Nodes show these settings for a strong bucket, but refuse them in its declaration."""

ONLY_SHOWN = ("survives", "change", "lacks_keys")
"""Nodes show these members of a declaration, but they are no settings."""


def revision_of(response: Response) -> int | None:
    text = response.headers.get("annulus-revision")
    return int(text) if text else None


def context_of(response: Response) -> str:
    """The context in the answer about a key. Strong buckets send none, so the revision takes its place."""
    headers = response.headers
    if "annulus-context" not in headers and is_strong_answer(response):
        return headers.get("annulus-revision", ABSENT)
    return headers["annulus-context"]


def is_strong_answer(response: Response) -> bool:
    return "annulus-revision" in response.headers or response.headers.get("etag") == f'"{ABSENT}"'


def condition_headers(
    context: str | None, if_match: str | None = NO_CONDITION, if_absent: bool = False
) -> dict[str, str]:
    """The headers that say what a write may replace.

    The context of a strong bucket and the other conditions become one condition. If they contradict each other, it is
    one that never holds: no value has the ETag of a key without a value.
    """
    if_match = etag_to_match(if_match)
    if context is not None:
        check_type(context, str, "context", "str")
    if context and re.fullmatch(r"[0-9]{1,16}", context):
        if context == ABSENT and if_match is None:
            if_absent = True
        else:
            agrees = not if_absent and any(tag.strip() in ("*", f'"{context}"') for tag in (if_match or "*").split(","))
            if_match, if_absent = f'"{context if agrees else ABSENT}"', False
        context = None
    headers = {"annulus-context": context, "if-match": if_match, "if-none-match": "*" if if_absent else None}
    return {name: value for name, value in headers.items() if value is not None}


def idempotency_headers(given: str | None, seconds_left: float) -> dict[str, str]:
    """The headers that make a retry count once. A key of the client's own is only needed until the call ends."""
    if given is None:
        lifetime = min(math.ceil(max(seconds_left, 0)) + REMEMBER_MARGIN, LONGEST_REMEMBER)
        return {"idempotency-key": secrets.token_hex(16), "idempotency-ttl": f"{lifetime}s"}
    if not re.fullmatch(r"[!-~]{1,255}", given):
        raise ValueError("an idempotency key must have 1 to 255 visible ASCII characters. Nothing was written")
    return {"idempotency-key": given}


def declarable(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Leaves out what nodes only show, and what a strong bucket refuses if the settings come from a node."""
    was_read = any(name in settings for name in ("bucket", *ONLY_SHOWN))
    refused = ONLY_EVENTUAL if was_read and settings.get("consistency") == "strong" else ()
    return {name: value for name, value in settings.items() if name not in (*refused, *ONLY_SHOWN)}


class Consistencies:
    """Which buckets were strong when the client last heard of them. A bucket can be declared anew at any time."""

    def __init__(self) -> None:
        self._is_strong: dict[str | None, bool] = {}

    def is_strong(self, bucket: str | None) -> bool:
        return self._is_strong.get(bucket) is True

    def is_eventual(self, bucket: str) -> bool:
        return self._is_strong.get(bucket) is False

    def learn_from_answer(self, bucket: str, response: Response) -> None:
        if "annulus-context" in response.headers:
            self._is_strong[bucket] = False
        elif is_strong_answer(response):
            self._is_strong[bucket] = True

    def learn_from_declaration(self, bucket: str, response: Response) -> bool:
        """Returns whether the bucket is strong. An answer without a declaration means that it is not."""
        try:
            is_strong: bool = response.json()["consistency"] == "strong"
        except (ValueError, KeyError, TypeError):
            is_strong = False
        self._is_strong[bucket] = is_strong
        return is_strong
