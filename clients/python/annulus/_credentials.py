"""How the client proves who it is, and how it recognises the nodes: a token, a certificate, and authorities."""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import os
import re
import ssl
import sys
import tempfile
from typing import Any

from ._pem import FOLDER, Parts, authority_file, certificates, own_files, read_bytes, read_text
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
    token = read_text(path)
    if not token.strip():
        raise ValueError(f"cannot use the token file {path}: it is empty")
    return bearer(token, f" in {path}")


def digest_of(authority: File | None, cert: Cert | None) -> bytes:
    """Changes with the content of the files. Leaves out those that cannot be read."""
    digest = hashlib.sha256()
    for path in filter(None, [authority or variable("SSL_CERT_FILE"), *(cert if isinstance(cert, tuple) else [cert])]):
        # A pipe can be read only once.
        for file in filter(os.path.isfile, [path, *(os.path.join(path, name) for name in FOLDER)]):
            with contextlib.suppress(ValueError):
                digest.update(read_bytes(file))
    return digest.digest()


def load_context(authority: File | None, cert: Cert | None) -> ssl.SSLContext:
    """Trusts `authority`, or else the authorities beside the certificate in `cert`, or else those of the system."""
    own, included = (None, []) if cert is None else identity(cert)
    if authority is None and not included:
        context = tls_context.__wrapped__()  # Not the shared one, because it gets a certificate.
    else:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # An intermediate authority needs no root.
        context.set_alpn_protocols(["http/1.1"])
        try:
            if authority is not None and os.path.isdir(authority):
                context.load_verify_locations(capath=authority)
            if authority is None or authority_file(authority):
                trusted = included if authority is None else certificates(authority)
                context.load_verify_locations(cadata="\n".join(trusted))
        except ssl.SSLError:
            raise ValueError(f"cannot use {authority or cert}: it has a damaged certificate") from None
    if own is not None:
        try:
            load_own(context, "\n".join([own, *included]))
        except ssl.SSLError as error:
            raise ValueError(f"cannot use {cert}: OpenSSL refuses one of its authorities: {error}") from None
    return context


def identity(cert: Cert) -> tuple[str, list[str]]:
    """The first certificate whose key is there, together with that key, and all other certificates."""
    paths = cert if isinstance(cert, tuple) else (cert,)
    parts = [Parts(str(path), own_files(path)) for path in paths if path is not None]
    found, why = parts[0].certificates(), "its key does not belong to its certificate"
    for own, key in itertools.product(found, parts[-1].keys()):
        try:
            load_own(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), f"{key}\n{own}")
        except ssl.SSLError as error:
            if not re.search("MISMATCH|_ASSIGNED|DIFFERENT_", str(error.reason)):
                why = f"its key or a certificate is damaged or too weak: {error}"
        else:
            return f"{key}\n{own}", [other for other in found if other != own]
    raise ValueError(f"cannot use {paths[-1] or paths[0]}: {why}")


def load_own(context: ssl.SSLContext, pem: str) -> None:
    """OpenSSL takes a key only from a file. On Linux, that file stays in memory."""
    with contextlib.ExitStack() as stack:
        path: str | None = None
        if sys.platform == "linux" and os.path.isdir("/proc/self/fd"):
            with contextlib.suppress(AttributeError, OSError):  # Some builds and sandboxes lack it.
                descriptor = os.memfd_create("annulus")
                stack.callback(os.close, descriptor)
                path = f"/proc/self/fd/{descriptor}"
        path = path or os.path.join(stack.enter_context(tempfile.TemporaryDirectory()), "own.pem")
        with open(path, "w") as file:
            file.write(pem + "\n")
        context.load_cert_chain(path, password="")  # Without a password, OpenSSL may ask at the terminal.
