"""Finds the nodes that own a key, so that no other node has to forward the request."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

try:
    import xxhash
except ImportError:  # For example on a system without a compiler. Then nodes forward the requests.
    HAS_HASH = False
else:
    HAS_HASH = True


class Owners:
    """The owners of all keys, as the client last saw them."""

    def __init__(self) -> None:
        self.epoch: int | None = None
        self._partitions: list[list[str]] = []

    def learn(self, ring: Mapping[str, Any], urls: Mapping[str, str]) -> None:
        """Takes the answer of `/v1/ring`, and the URL of each node by its name."""
        self._partitions = [[urls[name] for name in names if name in urls] for names in ring["owners"]]
        self.epoch = ring["epoch"]

    def of(self, key: bytes) -> Sequence[str]:
        """The URLs of the owners, the coordinator of writes first. `key` has the bucket, a zero byte, and the key."""
        return self._at(xxhash.xxh3_64_intdigest(key)) if HAS_HASH else ()

    def of_strong(self, key: bytes) -> Sequence[str]:
        """As `of`, for a strong bucket. The first byte of the hash of the key's tag is its group."""
        bucket, _, name = key.partition(b"\0")
        tag = next(filter(None, re.findall(rb"\{([^}]*)\}", name)), name)
        return self._at(xxhash.xxh3_64_intdigest(bucket + b"\0" + tag) >> 56 << 56) if HAS_HASH else ()

    def _at(self, position: int) -> Sequence[str]:
        partitions = self._partitions
        # All partitions have the same size.
        return partitions[position * len(partitions) >> 64] if partitions else ()
