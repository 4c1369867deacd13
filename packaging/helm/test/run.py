"""Tests the Helm chart with a real control plane and real nodes. `cargo xtask kubernetes-smoke` runs it.

Needs helm, kubectl, etcd and the servers of Kubernetes in PATH, openssl, iproute2, and the files of the image in
target/package/image. The arguments can name scenarios. Nothing reaches the machine's network.
"""

import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from pathlib import Path

import scenarios
import values
from cert_manager import CertManager
from control_plane import ControlPlane, run
from kubelet import Kubelet

IMAGE = Path(__file__).resolve().parents[3] / "target/package/image"
LOG_LINES = 12


def inside(folder: Path, chosen: list[str]) -> None:
    def fail(error: BaseException | None) -> None:
        for log in [*folder.glob("*.log"), *sorted(folder.glob("pods/*/log"), key=os.path.getmtime)]:
            print(f"--- {log.relative_to(folder)}", *log.read_text().splitlines()[-LOG_LINES:], sep="\n", flush=True)
        subprocess.run(["kubectl", "get", "events", "--all-namespaces", "--field-selector=type=Warning"], check=False)
        traceback.print_exception(error)
        os._exit(1)

    threading.excepthook = lambda failure: fail(failure.exc_value)
    sys.excepthook = lambda _kind, error, _trace: fail(error)
    # In memory, syncs take no time, and the mounts of pods can never outlast the test.
    for place in (folder, "/run"):
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", place)
    run("ip", "link", "set", "lo", "up")
    image = shutil.copytree(IMAGE, folder / "image")
    assert (image / "tmp").stat().st_mode & 0o7777 == 0o1777, "the image has no /tmp"
    assert "CERTIFICATE" in (image / "etc/ssl/certs/ca-certificates.crt").read_text()

    api = ControlPlane(folder)
    kubelet, cert_manager = Kubelet(api, folder, image), CertManager(api, folder)
    selected = [scenario for scenario in scenarios.ALL if not chosen or scenario.__name__ in chosen]
    assert selected, f"no scenario is called {chosen}"
    threads = [threading.Thread(target=scenario, args=[kubelet]) for scenario in selected]
    for thread in threads:
        thread.start()
    while any(thread.is_alive() for thread in threads):
        cert_manager.step()
        kubelet.step()
        time.sleep(0.4)


def main() -> int:
    if sys.argv[1:2] == ["--inside"]:
        inside(Path(sys.argv[2]), sys.argv[3:])
        return 0
    values.check()
    if os.geteuid() != 0:
        print("packaging/helm/test: only the values were checked, because only root may create network namespaces")
        return 0
    with tempfile.TemporaryDirectory() as folder:
        # When the test ends, so do all of its processes, mounts and network namespaces.
        unshare = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
        command = [*unshare, sys.executable, "-B", __file__, "--inside", folder, *sys.argv[1:]]
        return subprocess.run(command, env={"PATH": os.environ["PATH"], "HOME": folder}).returncode


if __name__ == "__main__":
    sys.exit(main())
