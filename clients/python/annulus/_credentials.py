"""How the client proves who it is, and how it recognises the nodes: a token, a certificate, and authorities."""

from __future__ import annotations

import codecs
import contextlib
import hashlib
import os
import re
import ssl
from typing import Any

from ._route import tls_context

File = str | os.PathLike[str]
Verify = bool | File | ssl.SSLContext
Cert = File | tuple[File, File]


class Credentials:
    """What the program has set. The environment fills in the rest."""

    def __init__(
        self, token: str | None = None, token_file: File | None = None, verify: Verify = True, cert: Cert | None = None
    ) -> None:
        if token is not None and token_file is not None:
            raise ValueError("pass token or token_file, not both")
        if verify is False:
            raise ValueError('verify=False would give the token to anybody. Pass the authority: verify="ca.pem"')
        if cert is not None and isinstance(verify, ssl.SSLContext):
            raise ValueError("cert cannot be used with an SSLContext. Call load_cert_chain() of the context")
        authority = variable("ANNULUS_AUTHORITY") if verify is True else verify
        # A program that has set a token or a certificate gets neither from the environment, so it stays who it is.
        if token is None and token_file is None and cert is None:
            token = variable("ANNULUS_TOKEN")
            token_file = None if token else variable("ANNULUS_TOKEN_FILE")
            cert = variable("ANNULUS_CERTIFICATE")
        elif cert is None and authority is None:
            authority = variable("ANNULUS_CERTIFICATE")  # The file has the authority, too.
        self._authority, self._cert, self._token_file = authority, cert, token_file
        self._context: ssl.SSLContext | None = None
        self._loaded = b""
        """The digest of the files from which the context was made."""
        self.authorization: str | None = None
        """The value of the `Authorization` header."""
        if token is not None:
            if os.path.isfile(token):
                raise ValueError("the token is the path of a file. Pass it as token_file= or ANNULUS_TOKEN_FILE")
            self.authorization = bearer(token)
        elif token_file is not None:
            self.authorization = bearer_in(token_file)

    def __getstate__(self) -> dict[str, Any]:
        # An SSLContext cannot be copied, so a copy of the client reads the files again.
        return {**self.__dict__, "_context": None}

    @property
    def wants_tls(self) -> bool:
        """Whether an address without a scheme means https."""
        return self._authority is not None or self._cert is not None

    @property
    def has_token_file(self) -> bool:
        return self._token_file is not None

    def context(self) -> ssl.SSLContext:
        """The settings for connections to nodes. The first call reads the files."""
        if isinstance(self._authority, ssl.SSLContext):
            return self._authority
        return self._context or self._load(self._authority)

    def reload(self, used: ssl.SSLContext | None) -> bool:
        """Loads changed files after a failure with `used`. Returns whether there is a new context now."""
        if used is None or isinstance(self._authority, ssl.SSLContext):
            return False
        if digest_of(self._authority, self._cert) != self._loaded:
            # Somebody may be writing a file. The next failure reads it again.
            with contextlib.suppress(ValueError, OSError):
                self._load(self._authority)
        return self._context is not used

    def _load(self, authority: File | None) -> ssl.SSLContext:
        digest = digest_of(authority, self._cert)  # First, so that a change during the loading is noticed later.
        context = load_context(authority, self._cert) if self.wants_tls else tls_context(digest)
        self._context, self._loaded = context, digest
        return context

    @property
    def is_anonymous(self) -> bool:
        """Whether the client has neither a token nor `cert`."""
        return self.authorization is None and self._cert is None

    def renew(self, sent: str | None) -> bool:
        """Reads the token file again after a node has refused `sent`. Returns whether there is another token now."""
        if self._token_file is None or sent is None:
            return False
        try:
            self.authorization = bearer_in(self._token_file)
        except ValueError:
            return False  # Somebody may be writing the file. The next refusal reads it again.
        return self.authorization != sent


def variable(name: str) -> str | None:
    return os.environ.get(name) or None


def bearer(token: str, place: str = "") -> str:
    if not isinstance(token, str) or not re.fullmatch(r"[!-~]+", token.strip()):
        raise ValueError(f"the token{place} must be one word, which begins with annulus_")
    return f"Bearer {token.strip()}"


def bearer_in(path: File) -> str:
    token = read(path)
    if not token.strip():
        raise ValueError(f"cannot use the token file {path}: it is empty")
    return bearer(token, f" in {path}")


def digest_of(authority: File | None, cert: Cert | None) -> bytes:
    """Changes with the content of the files. Leaves out those that cannot be read."""
    digest = hashlib.sha256()
    for path in filter(None, [authority or variable("SSL_CERT_FILE"), *(cert if isinstance(cert, tuple) else [cert])]):
        # A pipe can be read only once.
        if os.path.isfile(path):
            with contextlib.suppress(ValueError):
                digest.update(read(path).encode())
    return digest.digest()


def load_context(authority: File | None, cert: Cert | None) -> ssl.SSLContext:
    """Trusts `authority`, or else the authorities after the certificate in `cert`, or else those of the system."""
    chain, key = cert if isinstance(cert, tuple) else (cert, None)
    included = [] if chain is None else certificates(chain)[1:]
    if authority is None and not included:
        context = tls_context.__wrapped__()  # Not the shared one, because it gets a certificate.
    else:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # An intermediate authority needs no root.
        context.set_alpn_protocols(["http/1.1"])
        try:
            if authority is not None and os.path.isdir(authority):
                context.load_verify_locations(capath=authority)
            else:
                trusted = included if authority is None else certificates(authority)
                context.load_verify_locations(cadata="\n".join(trusted))
        except ssl.SSLError:
            raise ValueError(f"cannot use {authority or chain}: it has a damaged certificate") from None
    if chain is not None:
        if not re.search(r"-----BEGIN (RSA |EC )?PRIVATE KEY", read(key or chain)):
            raise ValueError(
                f"cannot use {key or chain}: it has no unencrypted key. To only trust a cluster, pass it as verify="
            )
        try:
            context.load_cert_chain(chain, key, password="")  # Without a password, OpenSSL may ask at the terminal.
        except ssl.SSLError:
            raise ValueError(f"cannot use {key or chain}: the key is damaged, or for another certificate") from None
    return context


def certificates(path: File) -> list[str]:
    return certificates_in(read(path), str(path))


def certificates_in(text: str, name: str) -> list[str]:
    found = re.findall(r"-----BEGIN CERTIFICATE-----[\w\s+/=]+-----END CERTIFICATE-----", text, re.ASCII)
    if not found:
        raise ValueError(f"cannot use {name}: it has no certificate in the format PEM")
    return found


def read(path: File) -> str:
    """Reads a text file, without the byte order mark that editors on Windows add."""
    try:
        with open(os.fspath(path), "rb") as file:
            content = file.read()
    except OSError as error:
        reason = error.strerror
    else:
        if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
            raise ValueError(f"cannot use {path}: it is UTF-16. Save it as ASCII or UTF-8")
        return content.decode("utf-8-sig", errors="replace")
    # Raised here, so that it has no OSError as its context. That would repeat the path.
    if re.search(r"-----BEGIN|^\s*annulus_[\w-]{30,}\s*$", str(path)):
        raise ValueError("a token or a certificate was given where the path of its file is expected")
    raise ValueError(f"cannot use {path}: {reason}")
