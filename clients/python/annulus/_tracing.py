"""Follows requests: collects their steps from the header `Server-Timing`, and passes on the caller's trace."""

from __future__ import annotations

import contextlib
import logging
import math
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field

from ._http import Response

log = logging.getLogger("annulus")

Trace = Callable[[dict[str, str]], object]
"""Puts `traceparent` into a dictionary of headers, as `opentelemetry.propagate.inject` does."""


@dataclass(frozen=True)
class Step:
    """One step of a request."""

    name: str
    """What was done, such as `forward`, or the name of the node that was asked."""
    detail: str
    """Where it was done, or with what result. May be empty."""
    start_ms: float
    """When it began, in milliseconds after the request arrived."""
    ms: float
    """How long it took, in milliseconds."""
    depth: int
    """A step is a part of the last one before it that has a smaller depth."""


@dataclass(frozen=True)
class Timing:
    """What the cluster did for one request."""

    operation: str
    """What the request did, such as `get carts/alice`."""
    url: str
    """The node that answered."""
    status: int
    request_id: str | None
    """The request's ID in the node's logs."""
    steps: list[Step]
    """The first step is `total`. Each step is followed by its parts. Empty if the node did not admit the request."""


@dataclass
class Block:
    """A `with explaining()`."""

    timings: list[Timing] = field(default_factory=list)
    is_open: bool = True
    """A task that was created in the block may outlive it."""


_blocks: ContextVar[tuple[Block, ...]] = ContextVar("annulus_explaining", default=())


@contextlib.contextmanager
def explaining() -> Iterator[list[Timing]]:
    """Asks for the steps of the requests in a `with` block. The list gets one `Timing` for each answer.

    That includes failures and retries. Requests of other threads and tasks are not affected, except for tasks that are
    created in the block.
    """
    block = Block()
    token = _blocks.set((*_blocks.get(), block))
    try:
        yield block.timings
    finally:
        block.is_open = False
        _blocks.reset(token)


def is_explaining() -> bool:
    return any(block.is_open for block in _blocks.get())


def report(operation: str, url: str, response: Response) -> None:
    """Gives the steps in a response to the blocks that have asked for them."""
    steps = steps_of(response.headers.get("server-timing", ""))
    timing = Timing(operation, url, response.status, response.request_id, steps)
    for block in _blocks.get():
        if block.is_open:
            block.timings.append(timing)


def steps_of(header: str) -> list[Step]:
    steps: list[Step] = []
    # Nodes put neither commas nor semicolons into descriptions.
    for metric in header.split(","):
        name, *parts = (part.strip() for part in metric.split(";"))
        if steps or name == "total":  # A proxy may have put its own first.
            found = {key: text for key, _, text in (part.partition("=") for part in parts)}
            start, took, depth = (number(found.get(key, "")) for key in ("start", "dur", "depth"))
            steps.append(Step(name, found.get("desc", "").strip('"'), start, took, int(depth)))
    return steps


def number(text: str) -> float:
    with contextlib.suppress(ValueError):
        if math.isfinite(value := float(text)):
            return value
    return 0.0


def trace_headers(trace: Trace) -> dict[str, str]:
    """The headers of W3C Trace Context. A mistake in tracing must not fail a request, so this never raises."""
    carrier: dict[str, str] = {}
    try:
        trace(carrier)
        headers = {name: carrier[name] for name in ("traceparent", "tracestate") if carrier.get(name)}
        if not all(text.isascii() and text.isprintable() for text in headers.values()):
            raise ValueError("the trace cannot be sent as an HTTP header")
    except Exception as error:
        log.warning("the function in trace= failed: %r. The request is sent without a trace", error)
        return {}
    return headers
