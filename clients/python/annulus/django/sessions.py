"""Django's sessions in an `AnnulusCache`: `SESSION_ENGINE = "annulus.django.sessions"`.

Django's engine for caches checks that a session exists, and then writes it. A logout between the two is undone. It also
takes each failure of the cache for a missing session, which logs the user out. This engine does neither.
"""

from __future__ import annotations

from typing import Any

from django.conf import settings
from django.contrib.sessions.backends import cache
from django.contrib.sessions.backends.base import CreateError, UpdateError
from django.core.cache import caches
from django.core.exceptions import ImproperlyConfigured

from .._cluster import Plan
from ._cache import AnnulusCache


class SessionStore(cache.SessionStore):
    """Stores sessions under the same keys as Django's engine for caches, so a change of the engine keeps them."""

    def __init__(self, session_key: str | None = None) -> None:
        super().__init__(session_key)
        backend = caches[settings.SESSION_CACHE_ALIAS]
        if not isinstance(backend, AnnulusCache):
            raise ImproperlyConfigured(
                f"annulus: sessions use the cache {settings.SESSION_CACHE_ALIAS!r}, but its BACKEND is not "
                '"annulus.django.AnnulusCache". Change that, or SESSION_CACHE_ALIAS'
            )
        self._backend = backend
        self._store = backend._store

    def load(self) -> dict[str, Any]:
        return self._store.run(self._load())

    async def aload(self) -> dict[str, Any]:
        return await self._store.run_async(self._load())

    def save(self, must_create: bool = False) -> None:
        if self.session_key is None:
            return self.create()
        data = self._get_session(no_load=must_create)  # type: ignore[attr-defined]
        self._store.run(self._save(data, self.get_expiry_age(), must_create))

    async def asave(self, must_create: bool = False) -> None:
        if self.session_key is None:
            return await self.acreate()
        data = await self._aget_session(no_load=must_create)  # type: ignore[attr-defined]
        await self._store.run_async(self._save(data, await self.aget_expiry_age(), must_create))

    def _load(self) -> Plan[dict[str, Any]]:
        data: dict[str, Any] | None = None
        if self.session_key is not None:
            data = yield from self._store.only_if_strong(self._store.load(self._name(self.session_key), None))
        if data is None:
            self._session_key = None  # A visitor must not choose the key of a new session.
        return data or {}

    def _save(self, data: dict[str, Any], age: int, must_create: bool) -> Plan[None]:
        if self.session_key is None:
            raise UpdateError  # Loading has found that the session is gone.
        plan = self._store.save(self._name(self.session_key), data, age, "if absent" if must_create else "if present")
        if not (yield from self._store.only_if_strong(plan)):
            raise CreateError if must_create else UpdateError

    def _name(self, session_key: str) -> bytes:
        return self._backend._name(self.cache_key_prefix + session_key)
