"""Runs the real control plane of Kubernetes: etcd, the API server, the controllers and the scheduler."""

import http.client
import json
import os
import secrets
import ssl
import subprocess
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

Json = Any
T = TypeVar("T")

HOST, PORT = "127.41.0.1", 41443
ZONE = "topology.kubernetes.io/zone"
CONTROLLERS = "statefulset,deployment,replicaset,job,disruption,serviceaccount,garbagecollector,pvc-protection"
# The kinds of other projects that the chart uses. Here, they accept any fields.
FOREIGN_KINDS = {
    "cert-manager.io": ["Certificate", "Issuer"],
    "monitoring.coreos.com": ["PodMonitor", "PrometheusRule"],
}


class Refused(Exception):
    def __init__(self, status: int, message: str) -> None:
        super().__init__(f"{status}: {message}")
        self.status = status


def until(what: str, look: Callable[[], T | None], seconds: float = 180) -> T:
    """Waits until `look` returns something true."""
    deadline = time.monotonic() + seconds
    while not (found := look()):
        if time.monotonic() > deadline:
            raise AssertionError(f"waited {seconds} s for {what}")
        time.sleep(0.25)
    return found


def run(*command: str | Path, stdin: str = "") -> str:
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=300)
    if done.returncode != 0:
        raise Refused(done.returncode, f"{' '.join(map(str, command))}\n{done.stdout}{done.stderr}")
    return done.stdout


def unverified() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


class ControlPlane:
    """Its processes end with the namespace of the test."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.token, self.tls = folder, secrets.token_hex(), unverified()
        # Used in turn, so that none is idle for long enough to be closed.
        self.idle: deque[http.client.HTTPSConnection] = deque()
        key, tokens, config = folder / "accounts.key", folder / "tokens.csv", folder / "kubeconfig"
        run("openssl", "ecparam", "-genkey", "-noout", "-name", "prime256v1", "-out", key)
        tokens.write_text(f"{self.token},test,test,system:masters\n")
        server = {"server": f"https://{HOST}:{PORT}", "insecure-skip-tls-verify": True}
        settings = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        config.touch(0o600)
        config.write_text(json.dumps(settings))
        os.environ["KUBECONFIG"] = str(config)

        etcd = f"http://{HOST}:41379"
        self.start(
            "etcd",
            f"--data-dir={folder}/etcd",
            f"--listen-client-urls={etcd}",
            f"--advertise-client-urls={etcd}",
            f"--listen-peer-urls=http://{HOST}:41380",
        )
        self.start(
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            f"--bind-address={HOST}",
            f"--secure-port={PORT}",
            "--advertise-address=10.41.0.1",
            "--service-cluster-ip-range=10.42.0.0/24",
            f"--cert-dir={folder}",
            f"--token-auth-file={tokens}",
            "--service-account-issuer=test",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            # The cache needs a later etcd to stay current.
            "--watch-cache=false",
            "--disable-admission-plugins=TaintNodesByCondition",
            # The default from version 1.35 on.
            "--feature-gates=PodTopologyLabelsAdmission=true",
        )
        until("the API server", self.is_ready)
        for zone in "abc":
            for machine in (f"{zone}1", f"{zone}2"):
                room = {"cpu": "8", "memory": "32Gi", "pods": "100"}
                metadata = {"name": machine, "labels": {ZONE: zone, "kubernetes.io/hostname": machine}}
                self.call("POST", "/api/v1/nodes", {"metadata": metadata, "status": {"allocatable": room}})
        for group, kinds in FOREIGN_KINDS.items():
            for kind in kinds:
                self.define(group, kind)
        common = [f"--kubeconfig={config}", "--leader-elect=false", "--secure-port=0"]
        self.start("kube-controller-manager", *common, f"--controllers={CONTROLLERS}")
        self.start("kube-scheduler", *common)

    def start(self, program: str, *arguments: str) -> None:
        with (self.folder / f"{program}.log").open("w") as log:
            subprocess.Popen([program, *arguments], stdout=log, stderr=log)

    def is_ready(self) -> bool:
        try:
            self.call("GET", "/readyz")
        except (OSError, Refused):
            return False
        return True

    def define(self, group: str, kind: str) -> None:
        plural = f"{kind.lower()}s"
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
        spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": versions}
        definition = {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}
        self.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)

    def call(self, method: str, path: str, body: Json = None) -> Json:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        try:
            connection = self.idle.popleft()
        except IndexError:
            connection = http.client.HTTPSConnection(HOST, PORT, timeout=60, context=self.tls)
        try:
            headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read().decode()
        except OSError:
            connection.close()
            raise
        self.idle.append(connection)
        if response.status >= 300:
            raise Refused(response.status, f"{method} {path}: {text}")
        return json.loads(text) if text.startswith("{") else text

    def find(self, path: str) -> Json:
        """The object, or None."""
        try:
            return self.call("GET", path)
        except Refused as refused:
            if refused.status != 404:
                raise
            return None

    def items(self, path: str) -> list[Json]:
        return list((self.find(path) or {"items": []})["items"])
