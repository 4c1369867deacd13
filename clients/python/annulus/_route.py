"""Decides how to reach a node: directly, or through the proxy that the environment names."""

from __future__ import annotations

import functools
import ipaddress
import os
import ssl
from base64 import b64encode
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import SplitResult, unquote, urlsplit
from urllib.request import getproxies_environment, proxy_bypass

from ._http import ConnectError, HandshakeError, request_bytes

PORTS = {"http": 80, "https": 443}


@dataclass(frozen=True)
class Origin:
    """A scheme, host and port that connections go to."""

    scheme: str
    host: str
    port: int
    credentials: str | None = None
    """The value of an `Authorization` or `Proxy-Authorization` header."""

    @property
    def netloc(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return host if self.port == PORTS[self.scheme] else f"{host}:{self.port}"

    @property
    def is_loopback(self) -> bool:
        try:
            return ipaddress.ip_address(self.host).is_loopback
        except ValueError:
            return self.host == "localhost"

    def __str__(self) -> str:
        return f"{self.scheme}://{self.netloc}"

    def __repr__(self) -> str:
        return f"Origin({str(self)!r})"


def parse_origin(parts: SplitResult) -> Origin:
    """Raises a `ValueError` that does not contain the URL, because that may have a password."""
    if parts.scheme not in PORTS:
        raise ValueError("the scheme must be http or https")
    if not parts.hostname or not parts.netloc.isprintable() or " " in parts.netloc:
        raise ValueError("it has no valid host")
    host = parts.hostname if parts.hostname.isascii() else parts.hostname.encode("idna").decode()
    credentials = None
    if parts.username or parts.password:
        pair = f"{unquote(parts.username or '')}:{unquote(parts.password or '')}"
        credentials = f"Basic {b64encode(pair.encode()).decode()}"
    try:
        port = parts.port
    except ValueError:
        raise ValueError("it has no valid port") from None  # The original error may show a part of a password.
    return Origin(parts.scheme, host, port or PORTS[parts.scheme], credentials)


@functools.lru_cache(maxsize=1024)
def origin_of(url: str) -> tuple[Origin, str]:
    """The origin of a node whose URL was checked before, and the path below which it is served."""
    parts = urlsplit(url)
    return parse_origin(parts), parts.path


@dataclass(frozen=True)
class Route:
    """How a connection reaches a node."""

    origin: Origin
    proxy: Origin | None

    @property
    def first(self) -> Origin:
        """Where the connection goes."""
        return self.proxy or self.origin

    @property
    def has_tunnel(self) -> bool:
        """Whether the proxy only passes on encrypted bytes."""
        return self.proxy is not None and self.origin.scheme == "https"

    @property
    def proxy_name(self) -> str | None:
        return str(self.proxy) if self.proxy else None

    def tunnel_request(self) -> bytes:
        host = f"{self.origin.netloc}:443" if self.origin.port == 443 else self.origin.netloc
        return request_bytes("CONNECT", host, {"host": host, **self._proxy_headers()}, b"")

    def request(self, method: str, path: str, headers: Mapping[str, str], content: bytes) -> bytes:
        target = path
        common = {"host": self.origin.netloc, "accept-encoding": "identity", "user-agent": "annulus-python"}
        if self.proxy and not self.has_tunnel:
            target = f"{self.origin}{path}"
            common |= self._proxy_headers()
        return request_bytes(method, target, {**common, **headers}, content)

    def _proxy_headers(self) -> dict[str, str]:
        credentials = self.proxy and self.proxy.credentials
        return {"proxy-authorization": credentials} if credentials else {}


def proxy_for(origin: Origin) -> Origin | None:
    """The proxy for a node. `are_private` tells whether to ignore it."""
    # The system settings of macOS cannot be read in a forked process.
    proxies = getproxies_environment()
    url = proxies.get(origin.scheme) or proxies.get("all")
    host = origin.host if ":" in origin.host else f"{origin.host}:{origin.port}"
    if not url or proxy_bypass(host):
        return None
    try:
        return parse_origin(urlsplit(url if "://" in url else f"http://{url}"))
    except ValueError as error:
        name = f"{origin.scheme.upper()}_PROXY"
        raise ConnectError(f"cannot use the proxy in {name} or ALL_PROXY: {error}. NO_PROXY names exceptions") from None


def are_private(addresses: Iterable[Any]) -> bool:
    """Whether all results of `getaddrinfo` are loopback or private addresses. Proxies are for the others."""
    hosts = [address[4][0].partition("%")[0] for address in addresses]
    return bool(hosts) and not any(ipaddress.ip_address(host).is_global for host in hosts)


TRUST = "Trust the cluster's ca.pem, with verify= or ANNULUS_AUTHORITY"
NO_TLS = "the node does not speak TLS. Use http://, or start the node with --certificate"
REFUSED = "the node has refused this client's certificate. Use one that the cluster's authority has made"

HANDSHAKE_REASONS = {
    "WRONG_VERSION_NUMBER": NO_TLS,
    "RECORD_LAYER_FAILURE": NO_TLS,
    "ALERT_NO_APPLICATION_PROTOCOL": "the node does not speak HTTP here. Is this the port for peers?",
    "ALERT_CERTIFICATE_EXPIRED": "this client's certificate has expired, or is not valid yet. See `annulus cert renew`",
    "ALERT_UNKNOWN_CA": REFUSED,
    "ALERT_DECRYPT_ERROR": REFUSED,
    "ALERT_BAD_CERTIFICATE": REFUSED,
    "ALERT_UNSUPPORTED_CERTIFICATE": REFUSED,
    "ALERT_CERTIFICATE_UNKNOWN": REFUSED,
    "ALERT_CERTIFICATE_REVOKED": REFUSED,
    "ALERT_CERTIFICATE_REQUIRED": "the node needs a certificate from this client. Pass cert=",
}
"""By the end of OpenSSL's name for the error."""

VALIDITY_CODES, HOST_CODES = (9, 10), (62, 64)
"""OpenSSL's codes for a certificate that is not valid at this time, and for one of another host."""


def failed_handshake(error: BaseException | None, was_sent: bool) -> HandshakeError | None:
    """Says why the TLS handshake has failed, if that is the cause of this error.

    With TLS 1.3, a client learns only after it has sent its request that the node has refused its certificate.
    """
    if isinstance(error, ssl.SSLCertVerificationError):
        advice = TRUST
        if error.verify_code in VALIDITY_CODES:
            advice = "Check the clocks, or see `annulus cert renew`"
        elif error.verify_code in HOST_CODES:
            advice = "Use a host that `annulus cert list` shows, or add this one with `annulus cert node`"
        return HandshakeError(f"the node's certificate is not accepted: {error.verify_message.rstrip('.')}. {advice}")
    if isinstance(error, ssl.SSLError):
        for name, reason in HANDSHAKE_REASONS.items():
            # After a request, only an alert proves that the node has not read it.
            if str(getattr(error, "reason", "")).endswith(name) and (name.startswith("ALERT") or not was_sent):
                return HandshakeError(reason)
    return None


@functools.lru_cache(maxsize=4)
def tls_context(digest: bytes = b"") -> ssl.SSLContext:
    """Trusts the authorities of the system, or those in `SSL_CERT_FILE` or `SSL_CERT_DIR`.

    Callers with the same `digest` of `SSL_CERT_FILE` share one context.
    """
    context = ssl.create_default_context()
    context.set_alpn_protocols(["http/1.1"])
    if os.environ.get("SSL_CERT_FILE") or os.environ.get("SSL_CERT_DIR"):
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    else:
        try:
            import certifi  # Some installations of Python find no authorities of the system.
        except ImportError:
            pass
        else:
            context.load_verify_locations(certifi.where())
    return context
