"""Django's cache interface. It names the keys, and leaves the rest to `Store`."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterable, Mapping
from typing import Any

from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured

from .._clients import Client
from .._options import as_list, check_names
from ._store import Store, name_of

OPTIONS = frozenset(inspect.signature(Client).parameters) - {"urls"} | {"bucket"}

_stores: dict[str, Store] = {}
"""By their settings. Django creates a backend for each thread, and under ASGI for each request. All share one store."""


def store_for(location: str | Iterable[str], options: Mapping[str, Any]) -> Store:
    if not location:
        raise ImproperlyConfigured('annulus: the cache needs a LOCATION, such as "http://127.0.0.1:8101"')
    urls = re.split("[;,]", location) if isinstance(location, str) else list(location)
    settings = repr((urls, sorted(options.items())))
    if settings not in _stores:
        try:
            check_names("AnnulusCache", options, OPTIONS)
            client = Client(urls, **{name: value for name, value in options.items() if name != "bucket"})
            _stores.setdefault(settings, Store(client, options.get("bucket", "django")))
        except (TypeError, ValueError) as error:
            raise ImproperlyConfigured(f"annulus: {error}") from error
    return _stores[settings]


class AnnulusCache(BaseCache):
    """A cache in a bucket. In a strong bucket, `add`, `incr` and `delete` are atomic, also while nodes fail.

    `LOCATION` has the URLs of nodes. `OPTIONS` has the arguments of `Client`, and `bucket`, which is `"django"` by
    default. If that is not declared, the first call declares it as strong.
    """

    def __init__(self, location: str | Iterable[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        self._store = store_for(location, params.get("OPTIONS", {}))

    def _name(self, key: Any, version: int | None = None) -> bytes:
        # The prefix comes first once more, because a KEY_FUNCTION may put it anywhere, and `clear` must find it.
        return name_of(str(self.key_prefix), self.make_and_validate_key(key, version))

    def _names(self, keys: Iterable[Any], version: int | None) -> dict[bytes, Any]:
        return {self._name(key, version): key for key in as_list(keys, "the keys")}

    def _seconds(self, timeout: float | None) -> float | None:
        return self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        return self._store.run(self._store.load(self._name(key, version), default))

    async def aget(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        return await self._store.run_async(self._store.load(self._name(key, version), default))

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        return self._store.run(self._store.load_many(self._names(keys, version)))

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        return await self._store.run_async(self._store.load_many(self._names(keys, version)))

    def has_key(self, key: Any, version: int | None = None) -> bool:
        return self._store.run(self._store.contains(self._name(key, version)))

    async def ahas_key(self, key: Any, version: int | None = None) -> bool:
        return await self._store.run_async(self._store.contains(self._name(key, version)))

    def add(self, key: Any, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        return self._store.run(self._store.offer(self._name(key, version), value, self._seconds(timeout), "if absent"))

    async def aadd(
        self, key: Any, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None
    ) -> bool:
        plan = self._store.offer(self._name(key, version), value, self._seconds(timeout), "if absent")
        return await self._store.run_async(plan)

    def set(self, key: Any, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        self._store.run(self._store.offer(self._name(key, version), value, self._seconds(timeout), "always"))

    async def aset(
        self, key: Any, value: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None
    ) -> None:
        plan = self._store.offer(self._name(key, version), value, self._seconds(timeout), "always")
        await self._store.run_async(plan)

    def set_many(
        self, data: dict[Any, Any], timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """Returns the keys whose values are too large."""
        keys = self._names(data, version)
        plan = self._store.offer_many({name: data[key] for name, key in keys.items()}, self._seconds(timeout))
        return [keys[name] for name in self._store.run(plan)]

    async def aset_many(
        self, data: dict[Any, Any], timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        keys = self._names(data, version)
        plan = self._store.offer_many({name: data[key] for name, key in keys.items()}, self._seconds(timeout))
        return [keys[name] for name in await self._store.run_async(plan)]

    def touch(self, key: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        return self._store.run(self._store.prolong(self._name(key, version), self._seconds(timeout)))

    async def atouch(self, key: Any, timeout: float | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        return await self._store.run_async(self._store.prolong(self._name(key, version), self._seconds(timeout)))

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        return self._store.run(self._store.increment(self._name(key, version), key, delta))

    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        return await self._store.run_async(self._store.increment(self._name(key, version), key, delta))

    def delete(self, key: Any, version: int | None = None) -> bool:
        return self._store.run(self._store.remove(self._name(key, version)))

    async def adelete(self, key: Any, version: int | None = None) -> bool:
        return await self._store.run_async(self._store.remove(self._name(key, version)))

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        self._store.run(self._store.remove_many(self._names(keys, version)))

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        await self._store.run_async(self._store.remove_many(self._names(keys, version)))

    def clear(self) -> None:
        """Deletes the keys with this `KEY_PREFIX`, of all versions."""
        self._store.run(self._store.remove_all(str(self.key_prefix)))

    async def aclear(self) -> None:
        await self._store.run_async(self._store.remove_all(str(self.key_prefix)))
