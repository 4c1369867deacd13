"""HTTP/1.1 without I/O: makes the bytes of requests, and reads responses from bytes."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

MAX_HEAD_BYTES = 256 * 1024
"""Values may have 8 KiB of metadata. A longer head comes from something that is not a node."""


class TransportError(Exception):
    """A request got no complete response."""

    title = "the connection broke"
    was_sent = True
    """Whether the node may have received the request."""
    proxy: str | None = None
    """The proxy that was used."""


class ConnectError(TransportError):
    """There was no connection, so nothing was sent."""

    title = "cannot connect"
    was_sent = False


class HandshakeError(ConnectError):
    """One side has refused the other's TLS, so the node has read no request. A retry would fail in the same way."""

    title = "the TLS handshake failed"


class TimedOutError(TransportError):
    """The response did not arrive in time."""

    title = "no answer in time"


@dataclass(frozen=True)
class Response:
    status: int
    headers: Mapping[str, str] = field(default_factory=dict)
    """The names are in lower case."""
    content: bytes = b""
    proxy: str | None = None
    """The proxy that was used."""

    @property
    def is_success(self) -> bool:
        return 200 <= self.status < 300

    @property
    def request_id(self) -> str | None:
        return self.headers.get("x-request-id")

    @property
    def text(self) -> str:
        return self.content.decode(errors="replace")

    def json(self) -> Any:
        return json.loads(self.content)


def request_bytes(method: str, target: str, headers: Mapping[str, str], content: bytes) -> bytes:
    """A whole request. The caller has checked that no part has line breaks."""
    lines = [f"{method} {target} HTTP/1.1", *(f"{name}: {text}" for name, text in headers.items())]
    if content or method in ("PUT", "POST"):
        lines.append(f"content-length: {len(content)}")
    return "\r\n".join([*lines, "", ""]).encode() + content


class ResponseReader:
    """Reads one response from the bytes that arrive."""

    def __init__(self, is_tunnel: bool = False) -> None:
        self._is_tunnel = is_tunnel
        """Whether this answers a `CONNECT`. Then the bytes after the head belong to the node."""
        self._buffer = bytearray()
        self._status = 0
        self._headers: dict[str, str] = {}
        self._length: int | None = None
        """The length of the content. `None` if it comes in chunks, or ends with the connection."""
        self._is_chunked = False
        self._chunks = bytearray()
        self._content: bytes | None = None
        self.can_reuse = False
        """Whether the connection can carry another request. Known at the end of the response."""

    def feed(self, data: bytes) -> bool:
        """Takes the next bytes, or none if the connection has ended. Returns whether the response is complete."""
        self._buffer += data
        try:
            if not self._status and not self._read_head():
                is_complete = False
            elif self._is_chunked:
                is_complete = self._read_chunks()
            elif self._length is None:
                is_complete = not data
                self._content = bytes(self._buffer)
            else:
                is_complete = len(self._buffer) >= self._length
                if is_complete:
                    self._content = bytes(self._buffer[: self._length])
                    del self._buffer[: self._length]
        except ValueError as error:
            raise TransportError("the answer is not valid HTTP") from error
        if not data and not is_complete:
            raise TransportError("the node closed the connection")
        if is_complete:
            keeps_open = "close" not in self._headers.get("connection", "").lower()
            self.can_reuse = keeps_open and not self._buffer and bool(data)
        return is_complete

    def response(self, proxy: str | None = None) -> Response:
        return Response(self._status, self._headers, self._content or b"", proxy)

    def _read_head(self) -> bool:
        while not self._status:
            end = self._buffer.find(b"\r\n\r\n")
            if end < 0:
                if len(self._buffer) > MAX_HEAD_BYTES:
                    raise ValueError("the head is too long")
                return False
            head = bytes(self._buffer[:end])
            del self._buffer[: end + 4]
            try:
                first, *lines = head.decode().split("\r\n")
            except UnicodeDecodeError:
                first, *lines = head.decode("latin-1").split("\r\n")
            version, status = first.split(" ", 2)[:2]
            if not version.startswith("HTTP/1."):
                raise ValueError(first)
            if int(status) < 200:
                continue  # An interim response, such as 100. The real one follows.
            self._status = int(status)
            for line in lines:
                name, colon, text = line.partition(":")
                if not colon:
                    raise ValueError(line)
                name, text = name.lower(), text.strip(" \t")
                self._headers[name] = f"{self._headers[name]}, {text}" if name in self._headers else text
            if version == "HTTP/1.0":
                self._headers.setdefault("connection", "close")
        if self._status in (204, 304) or (self._is_tunnel and self._status == 200):
            self._length = 0
        elif "chunked" in self._headers.get("transfer-encoding", "").lower():
            self._is_chunked = True
        elif "content-length" in self._headers:
            self._length = int(self._headers["content-length"])
        return True

    def _read_chunks(self) -> bool:
        position = 0
        while (line_end := self._buffer.find(b"\r\n", position)) >= 0:
            size = int(self._buffer[position:line_end].split(b";")[0], 16)
            start = line_end + 2
            if size == 0:
                # Trailers may follow. They end with an empty line.
                end = self._buffer.find(b"\r\n\r\n", line_end)
                if end < 0:
                    break
                del self._buffer[: end + 4]
                self._content = bytes(self._chunks)
                return True
            if len(self._buffer) < start + size + 2:
                break
            self._chunks += self._buffer[start : start + size]
            position = start + size + 2
        del self._buffer[:position]
        return False
