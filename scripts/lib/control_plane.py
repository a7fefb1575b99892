"""Kubernetes' API server and controllers on loopback, for a script that has called `shipped.isolate`."""

import json
import os
import secrets
import ssl
import urllib.request
from pathlib import Path
from typing import Any

from lib.shipped import run, start, succeeds, wait_for

URL = "https://127.0.0.1:6443"


class ControlPlane:
    """Starts the servers, and makes them the cluster of kubectl and helm."""

    def __init__(self, work: Path) -> None:
        self.token = secrets.token_hex()
        (work / "tokens.csv").write_text(f"{self.token},admin,admin,system:masters\n")
        key = work / "api.key"
        certificate = work / "api.crt"
        names = ["-subj", "/CN=api", "-addext", "subjectAltName=IP:127.0.0.1"]
        run("openssl", "req", "-x509", "-nodes", *names, "-keyout", key, "-out", certificate)
        self.tls = ssl.create_default_context(cafile=certificate)
        config = work / "kubeconfig"
        os.environ["KUBECONFIG"] = str(config)
        run(
            "kubectl", "config", "set-cluster", "own", "--server", URL, "--certificate-authority", certificate
        )
        run("kubectl", "config", "set-credentials", "own", "--token", self.token)
        run("kubectl", "config", "set-context", "own", "--cluster=own", "--user=own")
        run("kubectl", "config", "use-context", "own")
        start(work / "etcd.log", "etcd", "--data-dir", work / "etcd", "--unsafe-no-fsync")
        start(
            work / "api.log",
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.96.0.0/24",
            f"--tls-cert-file={certificate}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={work}/tokens.csv",
            f"--service-account-issuer={URL}",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
        )
        wait_for("the API server", lambda: succeeds("kubectl", "get", "--raw=/readyz"))
        start(
            work / "controllers.log",
            "kube-controller-manager",
            f"--kubeconfig={config}",
            "--controllers=statefulset,job,serviceaccount,disruption,garbagecollector",
            "--leader-elect=false",
            "--secure-port=0",
        )

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Makes a request about an object of the core API in the default namespace."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        data = None if body is None else json.dumps(body).encode()
        url = f"{URL}/api/v1/namespaces/default/{path}"
        request = urllib.request.Request(url, data, headers, method=method)
        with urllib.request.urlopen(request, timeout=60, context=self.tls) as response:
            return json.load(response)
