"""Stands in for cert-manager: signs what each Certificate asks for, and stores it in a secret."""

from pathlib import Path

from control_plane import ControlPlane, Json, run

USAGES = {"server auth": "serverAuth", "client auth": "clientAuth"}


class CertManager:
    def __init__(self, api: ControlPlane, folder: Path) -> None:
        self.api, self.folder = api, folder
        self.issued: set[tuple[str, int]] = set()

    def step(self) -> None:
        for certificate in self.api.items("/apis/cert-manager.io/v1/certificates"):
            metadata = certificate["metadata"]
            version = metadata["uid"], metadata["generation"]
            if version not in self.issued and self.issue(metadata["namespace"], certificate["spec"]):
                self.issued.add(version)

    def issue(self, namespace: str, spec: Json) -> bool:
        """Returns False if the issuer is not ready."""
        issuer = self.api.find(f"/apis/cert-manager.io/v1/namespaces/{namespace}/issuers/{spec['issuerRef']['name']}")
        if issuer is None:
            return False
        own = authority = self.folder / "certificates" / namespace / spec["secretName"]
        options: list[str | Path] = [
            "-addext",
            f"basicConstraints=critical,CA:{'TRUE' if spec.get('isCA') else 'FALSE'}",
        ]
        if "ca" in issuer["spec"]:
            authority = own.with_name(issuer["spec"]["ca"]["secretName"])
            if not authority.exists():
                return False
            names = [f"URI:{uri}" for uri in spec["uris"]] + [f"DNS:{name}" for name in spec.get("dnsNames", [])]
            usages = [USAGES[usage] for usage in spec["usages"] if usage in USAGES]
            options += ["-CA", authority / "tls.crt", "-CAkey", authority / "tls.key"]
            options += [
                "-addext",
                f"subjectAltName={','.join(names)}",
                "-addext",
                f"extendedKeyUsage={','.join(usages)}",
            ]
        own.mkdir(parents=True, exist_ok=True)
        options += ["-subj", f"/CN={spec['commonName']}", "-days", str(int(spec["duration"].removesuffix("h")) // 24)]
        options += ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc"]
        run("openssl", "req", "-x509", *options, "-keyout", own / "tls.key", "-out", own / "tls.crt")
        files = {"tls.key": own / "tls.key", "tls.crt": own / "tls.crt", "ca.crt": authority / "tls.crt"}
        secret = {
            "metadata": {"name": spec["secretName"]},
            "stringData": {key: file.read_text() for key, file in files.items()},
        }
        secrets = f"/api/v1/namespaces/{namespace}/secrets"
        if self.api.find(f"{secrets}/{spec['secretName']}"):
            self.api.call("PUT", f"{secrets}/{spec['secretName']}", secret)
        else:
            self.api.call("POST", secrets, secret)
        return True
