"""Inspects and disturbs the pods of an installed release. A pod is identified by its number."""

from __future__ import annotations

import base64
import contextlib
import json
import re

from .namespace import Namespace, wait_for
from .writer import Writer

UPGRADE = "helm upgrade tsubame $CHART --reuse-values"
HANDOVER = "Perform auto failover to replica"


def is_ready(pod: dict) -> bool:
    conditions = {it["type"]: it["status"] for it in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def restarts(pod: dict) -> int:
    return sum(it["restartCount"] for it in pod["status"].get("containerStatuses", []))


def pod_number(address: str) -> int:
    return int(re.search(r"tsubame-(\d+)", address)[1])


class Release:
    def __init__(self, namespace: Namespace, name: str = "tsubame", options: str = ""):
        """Starts a writer. `name` is that of the StatefulSet, and `options` are for redis-cli."""
        self.namespace, self.name, self.options = namespace, name, options
        self.writer = Writer(namespace, f"-h {name} {options}")
        self.writer.verify()

    def pods(self) -> dict[int, dict]:
        pods = self.namespace.get("pods", "--selector=app.kubernetes.io/component=node")["items"]
        return {pod_number(pod["metadata"]["name"]): pod for pod in pods}

    def processes(self) -> dict[int, tuple[str, int]]:
        """Returns a value for each pod that changes when its server restarts."""
        return {n: (pod["metadata"]["uid"], restarts(pod)) for n, pod in self.pods().items()}

    def secret(self, suffix: str = "") -> dict[str, str]:
        data = self.namespace.get("secret", self.name + suffix)["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def address(self, number: int) -> str:
        # The DNS cache can still have the address of a replaced pod.
        return self.namespace.get("pod", f"{self.name}-{number}")["status"]["podIP"]

    def call(self, number: int, command: str) -> str:
        cli = f"redis-cli -h {self.address(number)} {self.options}"
        return self.namespace.attempt(f"{cli} {command}")[1].strip()

    def info(self, number: int) -> dict[str, str]:
        return dict(re.findall(r"^(\w+):(\S*)", self.call(number, "info everything"), re.M))

    def status(self) -> dict:
        """Returns the report of `tsubame cluster status`. Each node has the number of its `pod`."""
        command = f"kubectl exec {self.name}-0 -- tsubame cluster status 127.0.0.1:6379 --json"
        status = json.loads(self.namespace.attempt(f"{command} 2>/dev/null")[1] or "{}")
        numbers = {pod["status"].get("podIP"): n for n, pod in self.pods().items()} | {"127.0.0.1": 0}
        for node in status.setdefault("nodes", []):
            node["pod"] = numbers.get(node["address"].rpartition(":")[0])
        return status

    def shards(self) -> list[list[int]]:
        """Returns the pods of each shard, with the primary first."""
        nodes = self.status()["nodes"]
        return [[primary["pod"], *(it["pod"] for it in nodes if it["primary_id"] == primary["id"])]
                for primary in nodes if primary["slots"]]

    def wait_until_ready(self, count: int) -> None:
        wait_for("ready pods", lambda: list(map(is_ready, self.pods().values())) == [True] * count)

    def verify(self, shards: int, size: int) -> None:
        """Checks that the pods form equal shards of `size` nodes, and that no write is lost."""
        def is_complete() -> bool:
            status = self.status()
            # On several hosts, any failover can leave most primaries on one of them.
            problems = [it for it in status.get("problems", []) if "zone" not in it]
            return len(status["nodes"]) == shards * size and not problems

        self.wait_until_ready(shards * size)
        wait_for("healthy nodes", is_complete)
        nodes = self.status()["nodes"]
        slots = {it["id"]: sum(last - first + 1 for first, last in it["slots"])
                 for it in nodes if it["slots"]}
        assert all(abs(count - 16384 / shards) < 1 for count in slots.values()), nodes
        followed = [it["primary_id"] for it in nodes if it["primary_id"]]
        assert sorted(followed) == sorted(list(slots) * (size - 1)), nodes
        self.writer.verify()

    def interrupt_scale_in(self, count: int, replicas: int) -> None:
        """Leaves all but `count` pods outside the cluster, as if Helm had ended after its hook."""
        domain = f"{self.name}-nodes.{self.namespace.name}.svc.cluster.local"
        nodes = " ".join(f"{self.name}-{number}.{domain}:6379" for number in range(count))
        self.namespace.shell(f"kubectl exec {self.name}-0 -- tsubame cluster resize --only-shrink"
                             f" --replicas={replicas} {nodes}")
        wait_for("the removed pods to be unready",
                 lambda: self.namespace.get("statefulset", self.name)["status"]["readyReplicas"] == count)

    def promote(self, number: int) -> None:
        self.call(number, "cluster failover")
        wait_for("the failover", lambda: self.info(number)["role"] == "master")

    def crash(self, *numbers: int) -> None:
        """Aborts the servers at once, and waits until Kubernetes has restarted them."""
        before = self.processes()
        script = "".join(f"redis-cli -h {self.address(n)} debug panic & " for n in numbers)
        self.namespace.shell(
            f'kubectl exec client -- sh -c "export REDISCLI_AUTH=$REDISCLI_AUTH; {script} wait"')
        wait_for("the restarts", lambda: all(self.processes()[n] != before[n] for n in numbers))

    def evict(self, number: int) -> bool:
        """Evicts a pod as `kubectl drain` does. Returns False if the disruption budget forbids it."""
        pod = f"{self.name}-{number}"
        body = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
        path = f"/api/v1/namespaces/{self.namespace.name}/pods/{pod}/eviction"
        status, output = self.namespace.attempt(f"kubectl create --raw {path} -f - <<<'{body}'")
        assert status == 0 or "disruption budget" in output, output
        return status == 0

    def replace_volume(self, number: int) -> None:
        """Waits only for what Kubernetes knows: the disruption budget and readiness."""
        claim = f"pvc/data-{self.name}-{number}"
        count, former = len(self.pods()), self.namespace.get(claim)["metadata"]["uid"]
        self.namespace.shell(f"kubectl delete {claim} --wait=false")
        wait_for("the eviction", lambda: self.evict(number))
        self.wait_until_ready(count)
        assert self.namespace.get(claim)["metadata"]["uid"] != former, "the volume was not replaced"

    @contextlib.contextmanager
    def without_restart(self):
        """Checks that the remaining pods keep running."""
        before = self.processes()
        yield
        assert all(before.get(n, it) == it for n, it in self.processes().items()), "a pod restarted"

    @contextlib.contextmanager
    def with_orderly_stop(self, numbers, primaries=()):
        """Checks that the pods exit by themselves, and that `primaries` fail over first."""
        logs = {}
        for number in numbers:
            path = self.namespace.work / f"{number}.log"
            with path.open("w") as file:
                follow = ["logs", "--follow", "--tail=1", f"{self.name}-{number}"]
                logs[number] = path, self.namespace.spawn(*follow, output=file)
        wait_for("the logs", lambda: all(path.read_text() for path, _ in logs.values()))
        yield
        for number, (path, process) in logs.items():
            process.wait(120)
            log = path.read_text()
            assert "ready to exit" in log and (number not in primaries or HANDOVER in log), log

    def refuse(self, command: str, cause: str) -> None:
        """Checks that a command fails, names the cause, and changes nothing."""
        def state() -> list:
            return [self.namespace.get("statefulset", self.name)["spec"], self.processes(),
                    self.secret(), self.secret("-users")]

        before = state()
        self.namespace.refuse(command, cause)
        assert state() == before, f"{command} changed the release"
        if "rollback" in command:
            self.namespace.shell("kubectl delete secret -l owner=helm,status=pending-rollback")
