"""A temporary namespace in which the commands of the guide run. It uses only the Kubernetes API."""

from __future__ import annotations

import argparse
import json
import os
import shlex
import subprocess
from pathlib import Path

from .. import support
from ..guide import Guide
from ..support import HERE, run

VALUES = {
    "minReadySeconds": 0,
    "maxmemory": "128mb",
    "persistence": {"size": "1Gi"},
    "resources": {"requests": {"cpu": "50m"}},
    "group": {"proxy": {"resources": {"requests": {"cpu": "20m"}}}},
    "config": {"repl-diskless-sync-delay": 0, "enable-debug-command": "yes"},
    "acl": {"users": {"writer": "on >writer ~writes:* +@hash"}},
}
PRELUDE = """
export KUBECONFIG=$PWD/kubeconfig CHART=packaging/helm/tsubame
# These variables would override the kubeconfig.
unset "${!HELM_KUBE@}" HELM_NAMESPACE REDISCLI_AUTH
helm() { if [[ $1 == install ]]; then command helm "$@" %s; else command helm "$@"; fi; }
redis-cli() {
  kubectl exec -i client -- sh -c '[ -z "$0" ] || export REDISCLI_AUTH="$0"
    exec timeout 60 redis-cli "$@"' "$REDISCLI_AUTH" "$@"
}
"""


def wait_for(what: str, done) -> None:
    support.wait_for(what, done, seconds=240, interval=1.5)


class Namespace(Guide):
    def __init__(self, options: argparse.Namespace, work: Path):
        repository, tag = options.image.rsplit(":", 1)
        values = ["--values=test.json", *(f"--set={value}" for value in options.set),
                  f"--set-string=image.repository={repository},image.tag={tag}"]
        super().__init__(HERE.parent / "docs/kubernetes.md", work, PRELUDE % shlex.join(values), 900)
        self.name = f"tsubame-test-{os.urandom(4).hex()}"
        self.client_image = options.client_image or options.image
        self.writers, self.processes = [], []
        (work / "packaging").symlink_to(HERE)
        (work / "test.json").write_text(json.dumps(VALUES))
        # The commands get a kubeconfig that has no other context.
        config = json.loads(run("kubectl", "config", "view", f"--context={options.context}",
                                "--minify", "--flatten", "--output=json"))
        config["contexts"][0]["context"]["namespace"] = self.name
        (work / "kubeconfig").touch(0o600)
        (work / "kubeconfig").write_text(json.dumps(config))
        self.kubectl = ["kubectl", f"--kubeconfig={work}/kubeconfig"]

    def __enter__(self) -> Namespace:
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.create("Namespace", self.name, metadata={"name": self.name, "labels": labels})
        return self

    def __exit__(self, *_) -> None:
        for process in self.processes:
            process.kill()
            process.wait()
        # This skips the grace periods of the pods.
        self.attempt("kubectl delete statefulsets,deployments,pods --all --now --wait=false")
        self.shell(f"kubectl delete namespace {self.name}")

    def create(self, kind: str, name: str, **fields) -> None:
        manifest = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}} | fields
        run(*self.kubectl, "create", "--filename=-", input=json.dumps(manifest))

    def get(self, *what: str) -> dict:
        return json.loads(run(*self.kubectl, "get", *what, "--output=json"))

    def spawn(self, *args: str, output=subprocess.PIPE) -> subprocess.Popen:
        """Starts kubectl in the background. It ends with the namespace at the latest."""
        self.processes.append(subprocess.Popen([*self.kubectl, *args], text=True, stdout=output,
                                               stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        return self.processes[-1]

    def refuse(self, command: str, cause: str) -> None:
        status, output = self.attempt(command)
        assert status != 0 and cause in output, f"{command}\nexit code {status}\n{output[-3000:]}"

    def start_client(self) -> None:
        wait_for("the service account", lambda: self.get("serviceaccounts")["items"])
        self.create("Pod", "client", spec={
            "terminationGracePeriodSeconds": 0,
            "containers": [{
                "name": "client", "image": self.client_image, "imagePullPolicy": "IfNotPresent",
                "command": ["sleep", "7200"], "workingDir": "/tmp",
                "securityContext": {
                    "runAsNonRoot": True, "runAsUser": 1000, "allowPrivilegeEscalation": False,
                    "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
                },
            }],
        })
        self.shell("kubectl wait --for=condition=Ready pod/client --timeout=240s")

    def describe(self) -> str:
        return self.attempt("""
            kubectl get pods,jobs --output=wide
            kubectl events --types=Warning | tail -n 15
            kubectl logs -l app.kubernetes.io/name=tsubame --all-containers --ignore-errors \
              --prefix --tail=25""")[1]
