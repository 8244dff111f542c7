"""A real Kubernetes control plane: etcd, the API server and the controllers for StatefulSets, Deployments and Jobs."""

from __future__ import annotations

import json
import ssl
import subprocess
import urllib.error
import urllib.request
from pathlib import Path

from .support import run, wait_for

PROGRAMS = ("etcd", "kube-apiserver", "kube-controller-manager", "openssl")
URL, TOKEN = "https://127.0.0.1:6443", "token"
NAMESPACE = "/api/v1/namespaces/default"
UNVERIFIED = ssl._create_unverified_context()


def request(method: str, path: str, body: dict | None = None):
    """Sends a request to the API server and returns the open response."""
    kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": kind}
    data = None if body is None else json.dumps(body).encode()
    return urllib.request.urlopen(urllib.request.Request(URL + path, data, headers, method=method), context=UNVERIFIED)


def call(method: str, path: str, body: dict | None = None) -> dict | None:
    """Returns the reply to a request, or None if the object does not exist or has been replaced."""
    try:
        with request(method, path, body) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        assert error.code in (404, 409), f"{method} {path}: {error.read().decode()}"
        return None


class ControlPlane:
    """The processes end with the PID namespace of the test."""

    def __init__(self, work: Path):
        self.work, self.kubeconfig = work, work / "kubeconfig"
        work.mkdir()
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": URL, "insecure-skip-tls-verify": True}}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }))
        (work / "tokens").write_text(f"{TOKEN},test,test,system:masters\n")
        run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", work / "key")
        self.start("etcd", f"--data-dir={work}/etcd-data")
        self.api_server = self.start(
            "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--cert-dir={work}", f"--token-auth-file={work}/tokens",
            f"--service-account-key-file={work}/key", f"--service-account-signing-key-file={work}/key",
            "--service-account-issuer=test", "--service-cluster-ip-range=10.0.0.0/24", "--bind-address=127.0.0.1",
            "--advertise-address=192.0.2.1", "--endpoint-reconciler-type=none", "--enable-priority-and-fairness=false",
            # With etcd 3.4, a watch can time out while it waits for the cache.
            "--watch-cache=false", "--disable-admission-plugins=ServiceAccount,StorageObjectInUseProtection")

    def start(self, program: str, *args: str) -> subprocess.Popen:
        with (self.work / f"{program}.log").open("wb") as log:
            return subprocess.Popen([program, *args], stdout=log, stderr=log)

    def logs(self) -> str:
        return "\n".join(f"--- {log.stem}\n{log.read_text()[-1200:]}" for log in self.work.glob("*.log"))

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            assert self.api_server.poll() is None, (self.work / "kube-apiserver.log").read_text()[-2000:]
            try:
                return request("GET", "/readyz").status == 200 and call("GET", NAMESPACE) is not None
            except OSError:
                return False

        wait_for("the API server", is_ready, 120)
        self.start("kube-controller-manager", f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0",
                   "--controllers=statefulset,deployment,replicaset,job,garbagecollector", "--kube-api-qps=200", "--kube-api-burst=200")
        # The API server then refuses pods that do not meet the strictest Pod Security Standard.
        call("PATCH", NAMESPACE, {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}})
