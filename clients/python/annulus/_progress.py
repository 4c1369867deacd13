"""Decides whether a call with many requests goes on. Its timeout limits each request, not the whole call."""

from __future__ import annotations

from collections.abc import Callable

PATIENCE = 2
"""A call ends after so many timeouts without progress. With one, a single node that hangs would end it."""


class Progress:
    """A call goes on while keys get final results. So it may have any size, but ends soon if the cluster is away.

    Threads share this. Each method reads or sets an attribute only once.
    """

    def __init__(self, timeout: float, now: Callable[[], float]) -> None:
        self._timeout = timeout
        self._now = now
        self._latest = now()
        self._has_ended = False

    def advance(self) -> None:
        """A key has got its final result."""
        self._latest = self._now()

    def end(self) -> None:
        """A request has tried all nodes for all its time."""
        self._has_ended = True

    def may_send(self) -> bool:
        return not self._has_ended and self._now() < self._latest + PATIENCE * self._timeout

    def may_repeat(self, pause: float) -> bool:
        """Whether to send failed keys again, after a pause of so many seconds."""
        return not self._has_ended and self._now() + pause < self._latest + self._timeout
