"""Warns of what needs attention, although the call has worked."""

from __future__ import annotations

import inspect
import warnings


class UsageWarning(UserWarning):
    """A call has worked, but something needs attention. For example, a node may still run a link that was deleted."""


def warn(message: str) -> None:
    """The warning names the line of the program that has called this library. Python shows it once for each line."""
    frame, level = inspect.currentframe(), 1
    while frame and frame.f_globals.get("__package__") == __package__:
        frame, level = frame.f_back, level + 1
    warnings.warn(message, UsageWarning, stacklevel=level)
