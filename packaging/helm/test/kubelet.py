"""Stands in for kubelet, a container engine, DNS and a provisioner of volumes.

A container is a real process in the files of the image, with the user, arguments, variables, mounts and probes of its
pod. Each pod has a network namespace, and an address that no pod had before. Limits of resources are not enforced.
"""

import base64
import http.client
import itertools
import os
import re
import shlex
import subprocess
import threading
import time
from datetime import datetime, timezone
from pathlib import Path

from control_plane import ControlPlane, Json, Refused, run, unverified

DOMAIN = "svc.cluster.local"
# A pod's name resolves only this long after its start.
DNS_DELAY_SECONDS = 1
# Here, probes keep their periods, and the address of a deleted pod is silent. Elsewhere, pods get ready sooner, and
# the address refuses connections, because the test has little time.
SLOW_NAMESPACE = "defaults"
DOCKERFILE = (Path(__file__).resolve().parents[2] / "Dockerfile").read_text()
IMAGE_VARIABLES = dict(re.findall(r"(ANNULUS_\w+)=(\S+)", DOCKERFILE))
NUMBERS = itertools.count(2)


class Missing(Exception):
    """A pod needs an object that does not exist yet."""


def now() -> str:
    return datetime.now(timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")


class Pod:
    def __init__(self, kubelet: "Kubelet", pod: Json) -> None:
        self.kubelet, self.api, self.metadata, self.spec = kubelet, kubelet.api, pod["metadata"], pod["spec"]
        self.name, self.namespace = self.metadata["name"], self.metadata["namespace"]
        self.objects = f"/api/v1/namespaces/{self.namespace}"
        (self.container,) = self.spec["containers"]
        self.number = next(NUMBERS)
        self.address = f"10.41.0.{self.number}"
        self.folder = kubelet.folder / "pods" / f"{self.number}-{self.namespace}-{self.name}"
        self.folder.mkdir(parents=True)
        self.group = self.spec["securityContext"]["fsGroup"]
        self.process: subprocess.Popen[bytes] | None = None
        self.disk: Path | None = None
        self.variables: dict[str, str] = {}
        self.started, self.is_ready, self.restarts = float("inf"), False, 0
        self.deleted = threading.Event()
        self.is_slow = self.namespace == SLOW_NAMESPACE

    def read(self, kind: str, name: str) -> dict[str, str]:
        found = self.api.find(f"{self.objects}/{kind}/{name}")
        if found is None:
            raise Missing(name)
        data: dict[str, str] = found["data"]
        return {key: base64.b64decode(text).decode() for key, text in data.items()} if kind == "secrets" else data

    def expand(self, text: str) -> str:
        return re.sub(r"\$\((\w+)\)", lambda found: self.variables.get(found[1], found[0]), text)

    def read_variables(self) -> None:
        self.variables = {}
        for source in self.container.get("envFrom", []):
            kind, reference = ("secrets", "secretRef") if "secretRef" in source else ("configmaps", "configMapRef")
            self.variables |= self.read(kind, source[reference]["name"])
        fields = {f"metadata.labels['{label}']": value for label, value in self.metadata["labels"].items()}
        fields["metadata.name"] = self.name
        for variable in self.container.get("env", []):
            if "valueFrom" in variable:
                self.variables[variable["name"]] = fields.get(variable["valueFrom"]["fieldRef"]["fieldPath"], "")
            else:
                self.variables[variable["name"]] = self.expand(variable.get("value", ""))

    def volume(self, volume: Json) -> Path:
        """Makes the volume's directory. Files of secrets are links through `..data`, as kubelet makes them."""
        folder: Path = self.folder / "volumes" / volume["name"]
        if claim := volume.get("persistentVolumeClaim"):
            spec = self.api.call("GET", f"{self.objects}/persistentvolumeclaims/{claim['claimName']}")["spec"]
            folder = self.disk = self.kubelet.folder / "volumes" / spec["volumeName"]
            (folder / "lost+found").mkdir(0o700, parents=True, exist_ok=True)
        folder.mkdir(parents=True, exist_ok=True)
        os.chown(folder, 0, self.group)
        folder.chmod(0o2775)
        if settings := volume.get("configMap"):
            for name, text in self.read("configmaps", settings["name"]).items():
                (folder / name).write_text(text)
        if files := volume.get("secret") or volume.get("projected"):
            content = folder / f"..{time.monotonic_ns()}"
            content.mkdir()
            for source in [source["secret"] for source in files["sources"]] if "sources" in files else [files]:
                data = self.read("secrets", source.get("secretName") or source["name"])
                for item in source.get("items") or [{"key": key, "path": key} for key in data]:
                    (content / item["path"]).write_text(data[item["key"]])
                    (content / item["path"]).chmod(files["defaultMode"])
                    if not (folder / item["path"]).is_symlink():
                        (folder / item["path"]).symlink_to(f"..data/{item['path']}")
            (folder / "..new").symlink_to(content.name)
            (folder / "..new").replace(folder / "..data")
        return folder

    def build(self, volumes: dict[str, Path]) -> None:
        root, number = self.folder / "root", self.number
        mounts = [(volumes[at["name"]], at["mountPath"], at.get("readOnly")) for at in self.container["volumeMounts"]]
        mounts += [(Path("/dev"), "/dev", False), (Path("/proc"), "/proc", False)]
        commands = [
            f"cp -al {self.kubelet.image} {root}",
            f"mkdir -p {' '.join(f'{root}{path}' for _, path, _ in mounts)}",
            f"touch {root}/etc/hosts",
        ]
        if self.container["securityContext"]["readOnlyRootFilesystem"]:
            commands.append(f"mount --bind -o ro {root} {root}")
        for source, path, is_read_only in [*mounts, (self.kubelet.hosts, "/etc/hosts", True)]:
            commands.append(f"mount --bind {'-o ro' if is_read_only else ''} {source} {root}{path}")
        commands += [
            f"ip netns add pod{number}",
            f"ip link add pod{number} master pods up type veth peer name eth0 netns pod{number}",
            f"ip -n pod{number} address add {self.address}/24 dev eth0",
            f"ip -n pod{number} link set eth0 up",
            f"ip -n pod{number} link set lo up",
        ]
        run("sh", "-ec", "\n".join(commands))

    def command(self, arguments: list[str]) -> list[str]:
        user = self.spec["securityContext"]
        return [
            *["nsenter", f"--net=/run/netns/pod{self.number}", "env", "-i", "PATH=/usr/sbin:/usr/bin"],
            *[f"{name}={value}" for name, value in (IMAGE_VARIABLES | self.variables).items()],
            *["chroot", f"--userspec={user['runAsUser']}:{user['runAsGroup']}", f"--groups={self.group}"],
            *[str(self.folder / "root"), "/annulus", *arguments],
        ]

    def execute(self, arguments: str) -> str:
        """Like `kubectl exec POD -- /annulus ARGUMENTS`."""
        return run(*self.command(shlex.split(arguments)))

    def passes(self, probe: str) -> bool:
        if probe not in self.container:
            return True
        get, timeout = self.container[probe]["httpGet"], self.container[probe]["timeoutSeconds"]
        port = next(port["containerPort"] for port in self.container["ports"] if port["name"] == get["port"])
        connection = http.client.HTTPConnection(self.address, port, timeout=timeout)
        if get["scheme"] == "HTTPS":
            connection = http.client.HTTPSConnection(self.address, port, timeout=timeout, context=unverified())
        try:
            connection.request("GET", get["path"])
            return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()

    def report(self, phase: str) -> None:
        ready = {"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": now()}
        status = {"phase": phase, "podIP": self.address, "conditions": [ready]}
        self.api.call("PATCH", f"{self.objects}/pods/{self.name}/status", {"status": status})

    def run_container(self) -> int:
        with (self.folder / "log").open("a") as log:
            arguments = [self.expand(argument) for argument in self.container["args"]]
            self.process = process = subprocess.Popen(self.command(arguments), stdout=log, stderr=log)
        self.started = min(self.started, time.monotonic())
        self.report("Running")
        once = {"periodSeconds": 0.25, "successThreshold": 1, "failureThreshold": 1}
        probe, contrary = self.container.get("readinessProbe", once), 0
        while process.poll() is None:
            if self.deleted.wait(probe["periodSeconds"] if self.is_slow or self.is_ready else 0.25):
                break
            contrary = contrary + 1 if self.passes("readinessProbe") != self.is_ready else 0
            if contrary == probe["failureThreshold" if self.is_ready else "successThreshold"]:
                self.is_ready = not self.is_ready and self.passes("startupProbe") and self.passes("livenessProbe")
                contrary = 0
                self.report("Running")
        self.is_ready = False
        process.terminate()
        return process.wait(self.spec["terminationGracePeriodSeconds"])

    def live(self) -> None:
        phase = "Failed"
        while not self.deleted.is_set():
            try:
                volumes = {volume["name"]: self.volume(volume) for volume in self.spec.get("volumes", [])}
                self.read_variables()
            except Missing:
                self.deleted.wait(0.5)
                continue
            if self.process is None:
                self.container.setdefault("volumeMounts", [])
                self.build(volumes)
            phase = "Failed" if self.run_container() else "Succeeded"
            if self.spec["restartPolicy"] == "Never":
                break
            self.report("Running")
            if not self.deleted.wait(1):
                self.restarts += 1
        self.report(phase)
        self.deleted.wait()
        if self.process and self.is_slow:
            run("ip", "link", "delete", f"pod{self.number}")
        self.started = float("inf")
        self.api.call("DELETE", f"{self.objects}/pods/{self.name}?gracePeriodSeconds=0")


class Kubelet:
    def __init__(self, api: ControlPlane, folder: Path, image: Path) -> None:
        self.api, self.folder, self.image, self.hosts = api, folder, image, folder / "hosts"
        self.pods: dict[str, Pod] = {}
        # Names that resolve to an old address, as in a cache.
        self.stale: dict[str, str] = {}
        self.hosts.touch()
        run("mount", "--bind", self.hosts, "/etc/hosts")
        run("ip", "link", "add", "pods", "address", "02:41:00:00:00:01", "up", "type", "bridge")
        run("ip", "address", "add", "10.41.0.1/24", "dev", "pods")

    def pod(self, namespace: str, name: str) -> Pod | None:
        """The latest pod whose name begins like this."""
        pods = reversed(list(self.pods.values()))
        return next((pod for pod in pods if pod.namespace == namespace and pod.name.startswith(name)), None)

    def step(self) -> None:
        listed = {}
        for pod in self.api.items("/api/v1/pods"):
            if "nodeName" in pod["spec"]:
                listed[pod["metadata"]["uid"]] = pod
                continue
            for volume in pod["spec"].get("volumes", []):
                if claim := volume.get("persistentVolumeClaim"):
                    self.provision(pod["metadata"]["namespace"], claim["claimName"])
        for uid, pod in listed.items():
            if uid not in self.pods:
                self.pods[uid] = Pod(self, pod)
                threading.Thread(target=self.supervise, args=[self.pods[uid]], daemon=True).start()
        for uid, known in self.pods.items():
            if uid not in listed or "deletionTimestamp" in listed[uid]["metadata"]:
                known.deleted.set()
        self.publish_names()

    def supervise(self, pod: Pod) -> None:
        try:
            pod.live()
        except Refused as refused:
            # The API server deletes a finished pod without asking kubelet.
            if refused.status != 404:
                raise

    def provision(self, namespace: str, claim_name: str) -> None:
        path = f"/api/v1/namespaces/{namespace}/persistentvolumeclaims/{claim_name}"
        claim = self.api.find(path)
        if claim is None or "deletionTimestamp" in claim["metadata"]:
            return
        name, spec = f"volume-{claim['metadata']['uid']}", claim["spec"]
        if "volumeName" not in spec:
            disk = {
                "capacity": spec["resources"]["requests"],
                "accessModes": spec["accessModes"],
                "hostPath": {"path": "/none"},
            }
            self.api.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": disk})
        # The scheduler can miss a single change of the claim, so it changes until the pod has a machine.
        annotations = {"pv.kubernetes.io/bind-completed": "yes", "seen": now()}
        self.api.call("PATCH", path, {"metadata": {"annotations": annotations}, "spec": {"volumeName": name}})

    def publish_names(self) -> None:
        """The name of a service stands for only one of its pods."""
        names: dict[str, str] = {}
        for service in self.api.items("/api/v1/services"):
            spec, namespace = service["spec"], service["metadata"]["namespace"]
            host = f"{service['metadata']['name']}.{namespace}.{DOMAIN}"
            for pod in self.pods.values():
                is_selected = "selector" in spec and spec["selector"].items() <= pod.metadata["labels"].items()
                if not is_selected or pod.namespace != namespace or time.monotonic() < pod.started + DNS_DELAY_SECONDS:
                    continue
                if pod.is_ready or spec.get("publishNotReadyAddresses"):
                    names.setdefault(host, pod.address)
                    if spec["clusterIP"] == "None" and pod.spec.get("subdomain") == service["metadata"]["name"]:
                        names[f"{pod.spec['hostname']}.{host}"] = pod.address
        # The file is mounted, so it cannot be replaced. With a constant length, readers never find it empty.
        text = "".join(f"{address} {name}\n" for name, address in (names | self.stale).items()).ljust(8191) + "\n"
        if text != self.hosts.read_text():
            with self.hosts.open("r+") as file:
                file.write(text)
