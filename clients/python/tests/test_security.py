"""Tokens, certificates and accounts, with real nodes that have certificates."""

from __future__ import annotations

import asyncio
import pickle
import re
import shutil
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import datetime, timezone
from pathlib import Path
from typing import Any

import pytest
from conftest import program

from annulus import (
    AnnulusError,
    AsyncClient,
    BatchError,
    Client,
    ConditionFailedError,
    ForbiddenError,
    Right,
    UnauthenticatedError,
    _changes,
    _route,
)
from annulus._cluster import Cluster, Request
from annulus._credentials import Credentials
from annulus.testing import is_ready, node


def cert(folder: Path, *arguments: str) -> str:
    command = [program(), "cert", *arguments, "--dir", str(folder)]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def free_addresses(count: int) -> list[str]:
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]


@dataclass
class Secure:
    folder: Path
    addresses: list[str]
    processes: list[subprocess.Popen[bytes]]

    @property
    def url(self) -> str:
        return f"https://{self.addresses[0]}"

    def client(self, **options: Any) -> Client:
        return Client(self.addresses[0], verify=self.folder / "ca.pem", **options)

    def admin(self) -> Client:
        return Client(self.addresses[0], cert=self.folder / "admin.pem")

    def token(self, name: str, **settings: Any) -> str:
        token = self.admin().put_account(name, [Right("carts", "write", "eu/")], **settings).token
        assert token
        return token


@contextmanager
def start(folder: Path, count: int) -> Iterator[Secure]:
    cert(folder, "cluster", *(f"n{number}=127.0.0.1" for number in range(count)))
    addresses = free_addresses(2 * count)
    secure, peers = Secure(folder, addresses[:count], []), addresses[count:]
    try:
        for number in range(count):
            command = [program(), "serve", "--name", f"n{number}", "--data-dir", f"data{number}"]
            command += ["--http", addresses[number], "--peer", peers[number], "--certificate", f"n{number}.pem"]
            command += ["--join", ",".join(peers), "--bootstrap-expect", str(count)]
            with open(folder / f"n{number}.log", "w") as log:
                secure.processes.append(subprocess.Popen(command, cwd=folder, stdout=log, stderr=log))
        for address in secure.addresses:
            Client(address, cert=folder / "admin.pem", discover=False, timeout=60).bucket("ready").get("k")
        yield secure
    finally:
        for process in secure.processes:
            process.kill()
            process.wait()


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secure]:
    with start(tmp_path_factory.mktemp("secure"), 3) as secure:
        yield secure


def test_account_uses_only_its_prefix(secure: Secure) -> None:
    client = secure.client(token=secure.token("prefix"))
    carts = client.bucket("carts")
    carts.put("eu/1", "milk")
    assert carts.get("eu/1") == "milk" and "eu/1" in carts.keys("eu/")
    assert sorted(client._cluster.nodes.urls) == sorted(f"https://{address}" for address in secure.addresses)
    with pytest.raises(ForbiddenError, match=r"attempts: 1\b") as refused:
        carts.put("us/1", "milk")
    assert refused.value.outcome == "none"
    with pytest.raises(BatchError) as batch:
        carts.put_many({"eu/2": 1, "us/2": 2})
    assert {key: (type(error), error.outcome) for key, error in batch.value.errors.items()} == {
        "us/2": (ForbiddenError, "none")
    }
    with pytest.raises(ForbiddenError):
        next(carts.changes("beginning"))
    with pytest.raises(ForbiddenError):
        client.accounts()
    assert pickle.loads(pickle.dumps(carts)).get("eu/2") == 1


def test_unknown_token_is_refused_and_not_shown(secure: Secure) -> None:
    for client in (secure.client(), secure.client(token="annulus_secret")):
        with pytest.raises(UnauthenticatedError, match=r"attempts: 1\b") as refused:
            client.bucket("carts").put("eu/1", bytes(1_000_000))
        assert refused.value.outcome == "none"
        assert ("token_file=" in str(refused.value)) == (client._cluster.credentials.authorization is None)
        assert "secret" not in f"{refused.value!r} {client!r} {vars(client)} {vars(client._cluster)}"


def test_administrator_manages_accounts(secure: Secure) -> None:
    admin, rights = secure.admin(), [Right("*", "read", b"\xff")]
    expires = datetime(2099, 1, 1, tzinfo=timezone.utc)
    new = admin.put_account("shop", rights, limits={"requests": 9}, expires=expires, if_absent=True)
    assert (new.rights, new.limits, new.expires, new.unreached) == (rights, {"requests": 9}, expires, [])
    assert new.token and new.token not in repr(new)
    with pytest.raises(ConditionFailedError):
        admin.put_account("shop", if_absent=True)
    assert admin.put_account("shop", monitor=True, if_match=admin.account("shop").etag).token is None
    with pytest.raises(ConditionFailedError):
        admin.put_account("shop", if_match=new.etag)
    assert admin.replace_token("shop").token not in (None, new.token)
    assert [account.monitor for account in admin.accounts() if account.name == "shop"] == [True]
    assert admin.delete_account("shop") == []
    with pytest.raises(AnnulusError, match="status 404"):
        admin.account("shop")


def test_change_names_the_nodes_that_it_has_not_reached(tmp_path: Path) -> None:
    with start(tmp_path, 3) as secure:
        secure.processes[2].kill()
        account = secure.admin().put_account("shop")
        assert account.token and account.unreached == ["n2"]


def test_revoked_certificate_is_refused(secure: Secure) -> None:
    [serial] = re.findall(r"\b[0-9a-f]{32}\b", cert(secure.folder, "admin", "mia"))
    mia = secure.client(cert=secure.folder / "mia.pem")
    mia.accounts()
    assert secure.admin().revoke(serial) == []
    assert [found["serial"] for found in secure.admin().revocations()] == [serial]
    with pytest.raises(AnnulusError, match=r"revoked|refused this client's certificate"):
        mia.accounts()


def test_removal_ends_waiting_for_changes(secure: Secure) -> None:
    changes = secure.client(token=secure.token("reader")).bucket("carts").changes(prefix="eu/quiet", timeout=20)
    threading.Timer(0.3, secure.admin().delete_account, ["reader"]).start()
    began = time.monotonic()
    with pytest.raises(UnauthenticatedError):
        next(changes)
    assert time.monotonic() - began < 8


def test_token_file_is_read_again(secure: Secure, tmp_path: Path) -> None:
    file = tmp_path / "token"
    file.write_bytes(f"\ufeff{secure.token('rotating')}\r\n".encode())
    carts = secure.client(token_file=file).bucket("carts")
    carts.put("eu/r", 1)
    token = secure.admin().replace_token("rotating").token
    with pytest.raises(UnauthenticatedError, match=r"attempts: 1\b"):
        carts.put("eu/r", 2)
    file.write_text(f"{token}\n")
    carts.put("eu/r", 3)

    def rotate() -> None:
        file.write_text(secure.token("successor"))
        secure.admin().delete_account("rotating")
        secure.admin().bucket("carts").put("eu/rotated", 4)

    changes = carts.changes(prefix="eu/rotated", timeout=20)
    threading.Timer(0.3, rotate).start()
    assert next(changes).value == 4


@pytest.mark.parametrize("kind", ["sync", "async", "consumer"])
def test_follower_waits_for_its_new_token(secure: Secure, tmp_path: Path, kind: str) -> None:
    file, name, key = tmp_path / "token", f"late-{kind}", f"eu/late-{kind}"
    file.write_text(secure.token(name))

    def rotate() -> None:
        file.write_text("")
        token = secure.admin().replace_token(name).token
        time.sleep(0.3)
        file.unlink()
        secure.admin().bucket("carts").put(key, 1)
        time.sleep(0.3)
        file.write_text(f"{token}\n")

    async def follow() -> Any:
        async with AsyncClient(secure.url, verify=secure.folder / "ca.pem", token_file=file) as client:
            return await anext(client.bucket("carts").changes(prefix=key, timeout=20))

    rotation = threading.Timer(0.5, rotate)
    if kind == "async":
        rotation.start()
        assert asyncio.run(follow()).value == 1
        return
    carts = secure.client(token_file=file).bucket("carts")
    if kind == "consumer":
        carts.put(key, 0)
    with carts.changes(prefix=key, timeout=20, consumer=name if kind == "consumer" else None) as changes:
        if kind == "consumer":
            assert next(changes).value == 0
        rotation.start()
        if kind == "consumer":
            time.sleep(0.7)
            changes._feed._stored_at -= _changes.STORE_EVERY  # So the refused request stores the position.
        assert next(changes).value == 1


def test_wait_for_a_new_token_ends(secure: Secure, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_changes, "TOKEN_WAIT", 1.0)
    file = tmp_path / "token"
    file.write_text(secure.token("gone"))
    carts = secure.client(token_file=file).bucket("carts")
    waiting, closed, hasty = (carts.changes(prefix="eu/quiet", timeout=timeout) for timeout in (None, None, 0))
    secure.admin().delete_account("gone")
    began = time.monotonic()
    with pytest.raises(UnauthenticatedError):
        next(hasty)
    with pytest.raises(UnauthenticatedError):
        next(carts.changes("beginning", prefix="eu/quiet"))  # Its token has never worked.
    threading.Timer(0.1, closed.close).start()
    assert list(closed) == []
    assert time.monotonic() - began < 1
    with pytest.raises(UnauthenticatedError):
        next(waiting)
    assert 1 <= time.monotonic() - began < 4


@pytest.mark.parametrize("option", ["verify", "cert", "SSL_CERT_FILE"])
def test_certificates_are_read_again(
    secure: Secure, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, option: str
) -> None:
    cert(tmp_path, "cluster", "other=127.0.0.1")
    file = tmp_path / ("admin.pem" if option == "cert" else "ca.pem")
    options: dict[str, Any] = {"verify": secure.folder / "ca.pem", "token": secure.token(option.lower()), option: file}
    if option == "SSL_CERT_FILE":
        monkeypatch.setenv(option, str(file))
        options = {"token": options["token"]}
    carts = Client(secure.url, **options).bucket("carts")
    for _ in ("unchanged", "half written"):
        with pytest.raises(AnnulusError, match="TLS handshake failed"):
            carts.put("eu/again", 1)
        file.write_text("-----BEGIN")
    shutil.copy(secure.folder / file.name, file)
    carts.put("eu/again", 1)


def test_open_connection_gives_way_to_a_renewed_certificate(secure: Secure) -> None:
    async def main() -> None:
        cert(secure.folder, "admin", "busy", "--valid-for", "3s")
        options: dict[str, Any] = {"cert": secure.folder / "busy.pem", "discover": False}
        client = Client(secure.url, **options)
        async with AsyncClient(secure.url, **options) as other:
            client.accounts()
            await other.accounts()
            cert(secure.folder, "renew", "busy")
            await asyncio.sleep(3.1)
            client.accounts()
            await other.accounts()

    asyncio.run(main())


def test_account_over_its_limit_waits(secure: Secure, caplog: pytest.LogCaptureFixture) -> None:
    carts = secure.client(token=secure.token("slow", limits={"requests": 2}), discover=False).bucket("carts")
    for number in range(6):
        carts.put("eu/slow", number)
    assert "tries again" in caplog.text


def test_async_client_has_the_same_options(secure: Secure) -> None:
    async def main() -> None:
        async with AsyncClient(secure.addresses, cert=secure.folder / "admin.pem") as admin:
            account = await admin.put_account("async", [Right("carts", "write")])
            context = ssl.create_default_context(cafile=secure.folder / "ca.pem")
            async with AsyncClient(secure.addresses, token=account.token, verify=context) as client:
                await client.bucket("carts").put("async", 1)
                async with client.bucket("carts").changes(prefix="quiet", timeout=20) as changes:
                    waiting = asyncio.ensure_future(anext(changes))
                    await asyncio.sleep(0.3)
                    await admin.delete_account("async")
                    with pytest.raises(UnauthenticatedError):
                        await waiting

    asyncio.run(main())


def assert_handshake_fails(url: str, reason: str, **options: Any) -> None:
    async def put() -> None:
        async with AsyncClient(url, **options) as client:
            await client.bucket("b").put("k", 1)

    for call in (lambda: Client(url, **options).bucket("b").put("k", 1), lambda: asyncio.run(put())):
        with pytest.raises(AnnulusError, match=f"TLS handshake failed.*{reason}.*attempts: 1") as failure:
            call()
        assert failure.value.outcome == "none"


def test_failed_handshake_says_what_to_do(secure: Secure, tmp_path: Path) -> None:
    cert(tmp_path, "cluster", "other=127.0.0.1")
    authority = secure.folder / "ca.pem"
    assert_handshake_fails(secure.url, "ANNULUS_AUTHORITY")
    assert_handshake_fails(secure.url, "ANNULUS_AUTHORITY", verify=tmp_path / "ca.pem")
    assert_handshake_fails(secure.url, "refused this client's", verify=authority, cert=tmp_path / "admin.pem")
    with node(program()) as url:
        assert_handshake_fails(url.replace("http:", "https:"), "does not speak TLS")
    cert(secure.folder, "admin", "brief", "--valid-for", "1s")
    time.sleep(2.1)
    assert_handshake_fails(secure.url, "has expired", cert=secure.folder / "brief.pem")


def test_environment_fills_in_the_rest(secure: Secure, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    address, token = secure.addresses[0], secure.token("environment")
    with monkeypatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", str(secure.folder / "ca.pem"))
        _route.tls_context.cache_clear()
        Client(secure.url, token=token).bucket("carts").get("eu/1")
    _route.tls_context.cache_clear()
    monkeypatch.setenv("ANNULUS_CERTIFICATE", str(secure.folder / "admin.pem"))
    Client(address).accounts()
    assert Credentials(token=token)._cert is None
    with pytest.raises(ForbiddenError):
        Client(address, token=token).accounts()
    monkeypatch.setenv("ANNULUS_CERTIFICATE", "")
    monkeypatch.setenv("ANNULUS_AUTHORITY", str(secure.folder / "ca.pem"))
    (tmp_path / "token").write_text(token)
    monkeypatch.setenv("ANNULUS_TOKEN_FILE", str(tmp_path / "token"))
    Client(address).bucket("carts").get("eu/1")
    monkeypatch.setenv("ANNULUS_TOKEN", "annulus_wrong")
    with pytest.raises(UnauthenticatedError):
        Client(address).bucket("carts").get("eu/1")
    Client(address, cert=secure.folder / "admin.pem").accounts()


def test_node_for_tests_ignores_certificates(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("ANNULUS_CERTIFICATE", "ANNULUS_AUTHORITY", "ANNULUS_TOKEN"):
        monkeypatch.setenv(name, "missing")
    with node(program()) as url:
        assert is_ready(url)


@pytest.mark.parametrize(
    ("url", "is_sent"),
    [("https://a", True), ("localhost", True), ("[::1]:1", True), ("a", False), ("127.0.0.1.example", False)],
)
def test_token_travels_only_with_tls_or_within_this_machine(url: str, is_sent: bool) -> None:
    cluster = Cluster(url, 1, False, credentials=Credentials(token="annulus_secret"))
    attempt = cluster._attempt(Request("get", "GET", "/"), cluster.nodes.urls[0], 1, 1)
    assert ("authorization" in attempt.headers) == is_sent
    assert "secret" not in repr(attempt)


def test_unusable_credentials_are_explained_and_not_shown(secure: Secure, tmp_path: Path) -> None:
    (tmp_path / "wide").write_text("annulus_secret", encoding="utf-16")
    (tmp_path / "empty").write_text("\n")
    (tmp_path / "secret").touch()
    cases: list[tuple[dict[str, Any], str]] = [
        ({"token_file": tmp_path / "empty"}, "it is empty"),
        ({"token": str(tmp_path / "secret")}, "token_file="),
        ({"token_file": tmp_path / "wide"}, "UTF-16"),
        ({"token_file": tmp_path / "missing"}, "No such file"),
        ({"token_file": "annulus_" + "secret" * 7}, "path of its file"),
        ({"cert": "-----BEGIN PRIVATE KEY-----\nsecret"}, "path of its file"),
        ({"token": "secret\r\nx: y"}, "one word"),
        ({"cert": secure.folder / "ca.pem"}, "no unencrypted key"),
        ({"verify": secure.folder / "ca.key"}, "no certificate"),
        ({"verify": False}, "ca.pem"),
        ({"urls": "https://a?token=secret"}, "invalid node URL"),
        ({"urls": "https://mia:secret/1@a?"}, "invalid node URL"),
    ]
    for options, reason in cases:
        with pytest.raises(ValueError, match=reason) as error:
            Client(**{"urls": secure.url, **options})
        assert "secret" not in str(error.value)
    for token in ("of/a.proxy", "x" * 5000, str(tmp_path)):
        assert Credentials(token).authorization == f"Bearer {token}"


def blocks(file: Path) -> list[str]:
    """The key, the certificate and the authority."""
    return re.findall(r"-----BEGIN.*?-----END [A-Z ]+-----", file.read_text(), re.DOTALL)


def mount(folder: Path, version: str, parts: list[str]) -> None:
    """Creates or renews a folder as Kubernetes does."""
    (folder / version).mkdir(parents=True)
    for name, part in zip(["tls.key", "tls.crt", "ca.crt"], parts, strict=True):
        (folder / version / name).write_text(part)
        if not (folder / name).is_symlink():
            (folder / name).symlink_to(f"..data/{name}")
    (folder / "..new").symlink_to(version)
    (folder / "..new").replace(folder / "..data")


def test_folder_is_read_again_after_its_link_is_swapped(secure: Secure, tmp_path: Path) -> None:
    cert(tmp_path / "other", "cluster", "n1")
    folder = tmp_path / "mounted"
    mount(folder, "..1", blocks(tmp_path / "other" / "admin.pem"))
    admin = Client(secure.url, cert=folder, discover=False)
    mount(folder, "..2", blocks(secure.folder / "admin.pem"))
    admin.accounts()
    assert Client(secure.url, verify=folder, token=secure.token("folder")).bucket("carts").get("eu/none") is None


def test_joined_file_may_have_any_order(secure: Secure, tmp_path: Path) -> None:
    key, own, authority = blocks(secure.folder / "admin.pem")
    joined = tmp_path / "joined"
    joined.write_bytes(f"\ufeff{authority}\nBag Attributes\n{own}\ufeff{key}".replace("\n", "\r\n").encode())
    Client(secure.url, cert=joined).accounts()
    for content, reason in [
        ((key.replace("PRIVATE", "ENCRYPTED PRIVATE") + own).encode(), "encrypted. `openssl pkey"),
        ((blocks(secure.folder / "ca.key")[0] + own).encode(), "does not belong"),
        ((key + own[:200]).encode(), "incomplete"),
        (ssl.PEM_cert_to_DER_cert(own), "openssl x509 -inform DER"),
        (b"\x30\x82\x04\x00\x02\x01\x03", "openssl pkcs12"),
    ]:
        joined.write_bytes(content)
        with pytest.raises(ValueError, match=reason):
            Client(secure.url, cert=joined)
