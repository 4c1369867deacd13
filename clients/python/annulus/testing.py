"""Starts a node for tests. With pytest, use the fixtures `annulus_url` and `annulus_client`.

>>> from annulus import Client
>>> from annulus.testing import node
>>> with node() as url, Client(url) as client:
...     client.bucket("notes").put("todo", "buy milk")
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager

from ._clients import Client
from ._errors import AnnulusError
from ._methods import checked


@checked
@contextmanager
def node(program: str | os.PathLike[str] | None = None) -> Iterator[str]:
    """Runs `annulus dev` on a free port, and gives its URL. At the end, the node stops and its data is deleted.

    The program is the first of these: `program`, the environment variable `ANNULUS_BIN`, `annulus` on the `PATH`.
    """
    command = program or os.environ.get("ANNULUS_BIN") or shutil.which("annulus")
    if not command:
        raise FileNotFoundError("there is no program annulus on the PATH. Install it, or set ANNULUS_BIN to its path")
    with tempfile.TemporaryFile() as log:
        arguments = [command, "dev", "--http", "127.0.0.1:0"]
        with subprocess.Popen(arguments, stdout=subprocess.PIPE, stderr=log, text=True) as process:
            assert process.stdout
            try:
                url = process.stdout.readline().strip()
                if not url or not is_ready(url):
                    process.terminate()
                    process.wait(10)
                    log.seek(0)
                    raise RuntimeError(f"{command} dev does not start: {log.read().decode(errors='replace')}")
                yield url
            finally:
                process.terminate()
                try:
                    process.wait(10)
                except subprocess.TimeoutExpired:
                    process.kill()


def is_ready(url: str) -> bool:
    """Waits until a new node answers requests about keys."""
    end = time.monotonic() + 30
    with Client(url, discover=False) as client:
        while time.monotonic() < end:
            try:
                client.bucket("ready").get("k", timeout=0.2)
                return True
            except AnnulusError:
                time.sleep(0.05)
    return False


def empty(client: Client) -> None:
    """Deletes all links, keys, declarations and consumers of a cluster."""
    # First, because a link would bring new keys, and a standby would refuse to delete them.
    for link in client.links():
        client.delete_link(link.name)
    for consumer in client.consumers():
        client.delete_consumer(consumer["consumer"])
    for found in client.buckets():
        bucket = client.bucket(found["bucket"])
        bucket.clear()
        if found["declared"]:
            bucket.undeclare()
