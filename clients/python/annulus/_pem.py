"""Reads keys and certificates as people and platforms store them, or says what is really wrong with them."""

from __future__ import annotations

import base64
import codecs
import os
import re
import textwrap

File = str | os.PathLike[str]

FOLDER = ("tls.key", "tls.crt", "ca.crt")
KEYS = ("PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY")
CERTIFICATES = ("CERTIFICATE", "X509 CERTIFICATE")
REREADS = 3
"""How often a folder that keeps changing is read again."""


def other_format(name: str, command: str) -> str:
    return f"it is {name}, and not PEM in ASCII or UTF-8. `{command}` converts it"


ENCRYPTED = "its key is encrypted. `openssl pkey -in FILE -out NEW` decrypts it"
REQUEST = "it has a request for a certificate, which an authority must sign first"
OTHER_KEYS = {
    "ENCRYPTED PRIVATE KEY": ENCRYPTED,
    "OPENSSH PRIVATE KEY": other_format("a key of OpenSSH", "ssh-keygen -p -m PKCS8 -f FILE"),
    "DSA PRIVATE KEY": "its key is for DSA. Use ECDSA, Ed25519 or RSA",
}
OTHER_CERTIFICATES = {
    "PKCS7": other_format("PKCS #7", "openssl pkcs7 -print_certs -in FILE -out NEW"),
    "TRUSTED CERTIFICATE": other_format("a trusted certificate of OpenSSL", "openssl x509 -in FILE -out NEW"),
    "CERTIFICATE REQUEST": REQUEST,
    "NEW CERTIFICATE REQUEST": REQUEST,
}
SEQUENCE = rb"\x30(?:[\x00-\x80]|\x81.|\x82..|\x83...)"
"""The head of a sequence in DER."""
OTHER_FORMATS = [
    (rb"\xff\xfe|\xfe\xff", "UTF-16", "iconv -f UTF-16 -t UTF-8 FILE >NEW"),
    (
        rb"\xfe\xed\xfe\xed",
        "a key store of Java",
        "keytool -importkeystore -srckeystore FILE -destkeystore P12 && openssl pkcs12 -in P12 -nodes -out NEW",
    ),
    (SEQUENCE + rb"\x02\x01\x03", "PKCS #12", "openssl pkcs12 -in FILE -nodes -out NEW"),
    (SEQUENCE + rb"\x02\x01", "a key in DER", "openssl pkey -inform DER -in FILE -out NEW"),
    (SEQUENCE + rb"\x06", "PKCS #7", "openssl pkcs7 -inform DER -print_certs -in FILE -out NEW"),
    (SEQUENCE + rb"\x30[\x81\x82]", "a certificate in DER", "openssl x509 -inform DER -in FILE -out NEW"),
    (SEQUENCE + rb"\x30.\x06", "an encrypted key in DER", "openssl pkey -inform DER -in FILE -out NEW"),
    (rb"\s*LS0tLS1CRUdJT", "base64", "base64 -d FILE >NEW"),
]


class Parts:
    """The keys and certificates of some files, in their order, each as regular PEM."""

    def __init__(self, name: str, files: dict[str, bytes]) -> None:
        self._name = name
        self._keys: list[str] = []
        self._certificates: list[str] = []
        # What is there instead matters only to somebody who needs a key, or a certificate.
        self._no_key = "it has no unencrypted key. To only trust a cluster, pass it as verify="
        self._no_certificate = "it has no certificate in the format PEM"
        for path, content in files.items():
            self._add(path, content)

    def _add(self, path: str, content: bytes) -> None:
        blocks = content.decode("latin-1").split("-----BEGIN ")[1:]
        for pattern, name, command in [] if blocks else OTHER_FORMATS:
            if re.match(pattern, content, re.DOTALL):
                raise ValueError(f"cannot use {path}: {other_format(name, command)}")
        for block in blocks:
            label, _, rest = block.partition("-----")
            if label in KEYS and "Proc-Type: 4,ENCRYPTED" in rest:
                self._no_key = ENCRYPTED
            elif label in KEYS:
                try:
                    self._keys.append(regular(path, label, rest))
                except ValueError:
                    self._no_key = f"its block {label} is damaged or incomplete"
            elif label in CERTIFICATES:
                self._certificates.append(regular(path, label, rest).replace("X509 ", ""))
            self._no_key = OTHER_KEYS.get(label, self._no_key)
            self._no_certificate = OTHER_CERTIFICATES.get(label, self._no_certificate)

    def keys(self) -> list[str]:
        """At least one."""
        if not self._keys:
            raise ValueError(f"cannot use {self._name}: {self._no_key}")
        return self._keys

    def certificates(self) -> list[str]:
        """At least one."""
        if not self._certificates:
            raise ValueError(f"cannot use {self._name}: {self._no_certificate}")
        return self._certificates


def regular(path: str, label: str, rest: str) -> str:
    """A block as OpenSSL wants it. `rest` is the text after its first line."""
    body, end, _ = rest.partition(f"-----END {label}-----")
    digits = "".join(body.split())
    try:
        is_whole = bool(end and base64.b64decode(digits, validate=True))
    except ValueError:
        is_whole = False
    if not is_whole:
        raise ValueError(f"cannot use {path}: its block {label} is damaged or incomplete")
    return "\n".join([f"-----BEGIN {label}-----", *textwrap.wrap(digits, 64), end])


def own_files(path: File) -> dict[str, bytes]:
    """A file, or the key, the certificate and perhaps the authority in a folder."""
    if not os.path.isdir(path):
        return {str(path): read_bytes(path)}

    def read_all() -> dict[str, bytes]:
        key, certificate, authority = (os.path.join(path, name) for name in FOLDER)
        return {file: read_bytes(file) for file in [key, certificate, *filter(os.path.exists, [authority])]}

    # Kubernetes replaces all files at once, by swapping a link. That can happen between two of them.
    files = read_all()
    for _ in range(REREADS):
        earlier, files = files, read_all()
        if files == earlier:
            break
    return files


def authority_file(path: File) -> File | None:
    """The path itself, or `ca.crt` or else `tls.crt` in a folder. `None` for a folder with neither."""
    if not os.path.isdir(path):
        return path
    # The secret of a public certificate has no authority, or an empty one.
    files = (os.path.join(path, name) for name in ("ca.crt", "tls.crt"))
    return next((file for file in files if os.path.isfile(file) and read_bytes(file).strip()), None)


def certificates(path: File) -> list[str]:
    """The authorities in a file or a folder, without any key."""
    file = authority_file(path)
    if file is None:
        raise ValueError(f"cannot use {path}: it is a directory, so it needs an authority in ca.crt")
    return Parts(str(file), {str(file): read_bytes(file)}).certificates()


def certificates_in(text: str, name: str) -> list[str]:
    return Parts(name, {name: text.encode()}).certificates()


def read_text(path: File) -> str:
    """Reads a text file, without the byte order mark that editors on Windows add."""
    content = read_bytes(path)
    if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        raise ValueError(f"cannot use {path}: it is UTF-16. Save it as ASCII or UTF-8")
    return content.decode("utf-8-sig", errors="replace")


def read_bytes(path: File) -> bytes:
    try:
        with open(os.fspath(path), "rb") as file:
            return file.read()
    except OSError as error:
        reason = error.strerror
    # Raised here, so that it has no OSError as its context. That would repeat the path.
    if re.search(r"-----BEGIN|^\s*annulus_[\w-]{30,}\s*$", str(path)):
        raise ValueError("a token or a certificate was given where the path of its file is expected")
    raise ValueError(f"cannot use {path}: {reason}")
