"""Writes text and JSON that lose nothing silently: what they cannot express is refused."""

from __future__ import annotations

import json
import math
import re
from typing import Any

SURROGATE = re.compile("[\ud800-\udfff]")
HALF_CHARACTER = "It has half of a character (a surrogate). Replace that, or store bytes"

Path = tuple["Path", str | int] | None
"""Where a member is: the path of its parent, and its key or index."""


def as_bytes(text: str | bytes, what: str = "a key") -> bytes:
    """Returns text as UTF-8, and bytes as they are. `what` names the argument in errors."""
    if isinstance(text, bytes):
        return text
    if not isinstance(text, str):
        raise TypeError(f"{what} must be str or bytes, not {type(text).__name__}, so nothing was written")
    try:
        return text.encode()
    except UnicodeEncodeError:
        raise ValueError(f"{what} is not valid Unicode, so nothing was written. {HALF_CHARACTER}") from None


def to_json(value: Any) -> bytes:
    """Raises a `TypeError` or `ValueError` that names the member which JSON would change. Tuples become lists."""
    check(value)
    return ENCODER.encode(value).encode()


ENCODER = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))


def check(value: Any) -> None:
    remaining: list[tuple[Any, Path]] = [(value, None)]
    seen: set[int] = set()  # The encoder reports a value that contains itself.
    while remaining:
        value, path = remaining.pop()
        if isinstance(value, str):
            check_text(value, path)
        elif isinstance(value, float) and not math.isfinite(value):
            raise ValueError(refusal(str(value), path))
        elif value is None or isinstance(value, (int, float)) or id(value) in seen:
            pass
        elif isinstance(value, dict):
            seen.add(id(value))
            for key, member in value.items():
                if not isinstance(key, str):
                    what = f"a dictionary with a key of the type {type(key).__name__}"
                    raise TypeError(refusal(what, path, "Convert the keys to str first"))
                check_text(key, (path, key))
                remaining.append((member, (path, key)))
        elif isinstance(value, (list, tuple)):
            seen.add(id(value))
            remaining += [(item, (path, index)) for index, item in enumerate(value)]
        elif isinstance(value, (bytes, bytearray, memoryview)):
            raise TypeError(refusal("bytes", path, "Store them under a key of their own, or as text"))
        else:
            raise TypeError(refusal(f"the type {type(value).__name__}", path))


def check_text(text: str, path: Path) -> None:
    if not text.isascii() and SURROGATE.search(text):
        raise ValueError(refusal("text that is not valid Unicode", path, HALF_CHARACTER))


def refusal(what: str, path: Path, advice: str = "Convert it first") -> str:
    where = ""
    while path:
        path, key = path
        where = f"[{key!r}]{where}"
    return f"JSON cannot express {what}{where and f' (at {where})'}, so nothing was written. {advice}"
