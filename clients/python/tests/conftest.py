"""Starts a cluster of three nodes for the tests that need one."""

from __future__ import annotations

import functools
import os
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from annulus import Client

SCRIPT = Path(__file__).parents[3] / "scripts" / "cluster"
NODES = 3


@functools.cache
def program() -> str:
    """The path of the program. Builds it, unless `ANNULUS_BIN` names one."""
    if given := os.environ.get("ANNULUS_BIN"):
        return os.path.abspath(given)
    root = SCRIPT.parents[1]
    subprocess.run(["cargo", "build", "--bin", "annulus"], cwd=root, check=True)
    return str(root / os.environ.get("CARGO_TARGET_DIR", "target") / "debug" / "annulus")


class LocalCluster:
    """A cluster on this machine. `scripts/cluster --help` explains the environment variables."""

    def __init__(self, folder: Path) -> None:
        self.environment = {"ANNULUS_HTTP_BASE": "22300", "ANNULUS_PEER_BASE": "21300", **os.environ}
        self.environment["ANNULUS_CLUSTER_DIR"] = str(folder)
        base = int(self.environment["ANNULUS_HTTP_BASE"])
        self.is_complete = True
        self.urls = [f"http://127.0.0.1:{base + node}" for node in range(1, NODES + 1)]

    def run(self, *arguments: str) -> None:
        """Runs a command of `scripts/cluster`."""
        done = subprocess.run([SCRIPT, *arguments], env=self.environment, text=True, capture_output=True)
        assert done.returncode == 0, done.stderr

    def kill(self, node: int) -> None:
        self.is_complete = False
        self.run("kill", str(node))

    def check_ports(self) -> None:
        """Fails at once if a port is taken. A node would exit, and the others would wait for it for a minute."""
        for variable in ("ANNULUS_HTTP_BASE", "ANNULUS_PEER_BASE"):
            for node in range(1, NODES + 1):
                port = int(self.environment[variable]) + node
                with socket.socket() as listener:
                    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    try:
                        listener.bind(("127.0.0.1", port))
                    except OSError as error:
                        pytest.exit(f"port {port} is in use ({error}). Set {variable} to use other ports", 1)


@pytest.fixture(scope="session")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    cluster = LocalCluster(tmp_path_factory.mktemp("cluster"))
    cluster.check_ports()
    try:
        cluster.run("up", str(NODES))
        yield cluster
    finally:
        cluster.run("wipe")


@pytest.fixture
def cluster(running: LocalCluster) -> Iterator[LocalCluster]:
    """A cluster whose nodes are all up. A test may kill some of them."""
    yield running
    if not running.is_complete:
        running.run("up")
        running.is_complete = True


@pytest.fixture
def client(cluster: LocalCluster) -> Iterator[Client]:
    with Client(cluster.urls[0]) as client:
        yield client
