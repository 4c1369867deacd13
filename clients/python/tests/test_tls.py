"""Nodes behind TLS, directly and through a proxy."""

from __future__ import annotations

import asyncio
import shutil
import socket
import ssl
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from test_connections import Handler, Server
from test_security import assert_handshake_fails

from annulus import AsyncClient, Client, _async_pool, _pool, _route

pytestmark = pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl to make a certificate")


class TlsServer(Server):
    certificate: Path

    def get_request(self) -> tuple[socket.socket, object]:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.certificate)
        accepted, address = super().get_request()
        return context.wrap_socket(accepted, server_side=True, do_handshake_on_connect=False), address


class ProxyHandler(Handler):
    """Answers `CONNECT`, and passes on the bytes."""

    def handle(self) -> None:
        target = self.connection.recv(4096).split(b" ")[1].decode()
        self.server.requests.append(target)
        with socket.create_connection(("127.0.0.1", int(target.rpartition(":")[2]))) as node:
            self.connection.sendall(b"HTTP/1.1 200 Connection established\r\n\r\n")
            back = threading.Thread(target=copy, args=(node, self.connection))
            back.start()
            copy(self.connection, node)
            back.join()


def copy(source: socket.socket, target: socket.socket) -> None:
    try:
        while data := source.recv(65536):
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)
    except OSError:
        pass


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    certificate = tmp_path / "node.pem"
    subject = ["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost", "-days", "2"]
    command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", "-", "-out", "-", *subject]
    certificate.write_bytes(subprocess.run(command, capture_output=True, check=True).stdout)
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    _route.tls_context.cache_clear()
    with TlsServer() as server:
        server.certificate = certificate
        server.url = f"https://localhost:{server.server_address[1]}"
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        yield server
        server.shutdown()
    _route.tls_context.cache_clear()


async def get(url: str) -> object:
    async with AsyncClient(url, discover=False) as client:
        await client.bucket("b").get("first")
        return await client.bucket("b").get("k")


def test_node_behind_tls(server: Server) -> None:
    with Client(server.url, discover=False) as client:
        assert [client.bucket("b").get(key) for key in "ab"] == ["a", "b"]
    assert asyncio.run(get(server.url)) == "k"
    assert server.connections == 2, "connections are used again"
    # The certificate is for another name.
    assert_handshake_fails(server.url.replace("localhost", "127.0.0.1"), "annulus cert node")


def test_intermediate_authority_needs_no_root(server: TlsServer, tmp_path: Path) -> None:
    for name, issuer in [("root", None), ("middle", "root"), ("leaf", "middle")]:
        command = f"openssl req -x509 -newkey ed25519 -nodes -keyout - -subj /CN={name}"
        command += " -addext subjectAltName=DNS:localhost" + (f" -CA {issuer}" if issuer else "")
        (tmp_path / name).write_bytes(subprocess.check_output(command.split(), cwd=tmp_path))
    server.certificate = tmp_path / "leaf"
    both = tmp_path / "both"
    both.write_text((tmp_path / "leaf").read_text() + (tmp_path / "middle").read_text().split("KEY-----\n")[-1])
    assert Client(server.url, discover=False, cert=both).bucket("b").get("k") == "k"
    assert Client(server.url, discover=False, verify=tmp_path / "middle").bucket("b").get("k") == "k"


def test_node_behind_tls_and_a_proxy(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_pool, "are_private", lambda _: False)
    monkeypatch.setattr(_async_pool, "are_private", lambda _: False)
    with Server() as proxy:
        proxy.RequestHandlerClass = ProxyHandler
        threading.Thread(target=proxy.serve_forever, args=(0.05,)).start()
        monkeypatch.setenv("https_proxy", proxy.url)
        monkeypatch.delenv("no_proxy", raising=False)
        monkeypatch.delenv("NO_PROXY", raising=False)
        with Client(server.url, discover=False) as client:
            assert [client.bucket("b").get(key) for key in "ab"] == ["a", "b"]
        assert asyncio.run(get(server.url)) == "k"
        proxy.shutdown()
        assert proxy.requests == [server.url.removeprefix("https://")] * 2
