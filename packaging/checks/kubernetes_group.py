"""Runs the sections of docs/kubernetes.md about replication groups, while a client writes through the Service."""

from __future__ import annotations

import json
from pathlib import Path

from .guide import Guide
from .kubelet import Kubelet, Pod, read_secret
from .kubernetes import GROUP_SECTIONS, run_steps, start_kubernetes
from .support import Client, require, wait_for
from .writer import ReconnectingWriter

UPGRADE = "helm upgrade tsubame $CHART --reuse-values"
HANDOVER = "Perform auto failover to replica"


class Scenario:
    def __init__(self, kubelet: Kubelet, guide: Guide):
        self.kubelet, self.guide = kubelet, guide

    def connect(self) -> Client:
        client = Client("tsubame")
        if client.call("AUTH", self.password) != "OK":
            raise ConnectionError("the password has changed")
        return client

    def primary(self) -> Pod:
        """Returns the pod that has acknowledged the last write."""
        self.writer.verify()
        return next(pod for pod in self.kubelet.nodes() if pod.process.pid == self.writer.primary)

    def assert_healthy(self, members: int) -> None:
        """Checks that the group consists of the pods, and that both Services lead to its primary."""
        command = "kubectl exec tsubame-0 -- tsubame cluster status tsubame-0.tsubame-nodes:6379 --json 2>/dev/null"

        def is_healthy() -> bool:
            status, output = self.guide.attempt(command)
            return status == 0 and len(json.loads(output)["nodes"]) == members

        wait_for("the pods", lambda: [pod.is_ready for pod in self.kubelet.nodes()] == [True] * members)
        wait_for("a healthy group", is_healthy)
        discover = "unset REDISCLI_AUTH; redis-cli -h tsubame-sentinel -p 26379 sentinel get-master-addr-by-name mymaster"
        wait_for("Sentinel to name the primary", lambda: self.guide.shell(f"({discover})").split() == [self.primary().ip, "6379"])

    def install(self) -> None:
        self.guide.run("Installing a group")
        self.password = read_secret("tsubame")["password"]
        self.writer = ReconnectingWriter(self.connect)
        self.writer.start()
        self.assert_healthy(3)
        assert Client(self.primary().ip, self.password).call("ACL", "SETUSER", "report", "on", ">report-secret") == "OK"

    def refuse_changes(self) -> None:
        for value, cause in [("group.enabled=false", "cannot be changed"), ("group.name=other", "cannot be changed"),
                             ("acl.users.late=on", "ACL SETUSER")]:
            status, output = self.guide.attempt(f"{UPGRADE} --set {value}")
            assert status != 0 and cause in output, output

    def restart(self) -> None:
        """A change of the password replaces the pods. Each new one has a new address."""
        pods, primary = self.kubelet.nodes(), self.primary()
        self.guide.run("Changing the password")
        old, self.password = self.password, read_secret("tsubame")["password"]
        wait_for("the old password to be refused", lambda: all("WRONGPASS" in Client(pod.ip).call("AUTH", old) for pod in self.kubelet.nodes()))
        assert all(pod.process.poll() == 0 for pod in pods), "a pod was not replaced, or did not exit cleanly"
        assert HANDOVER in primary.log(), "the primary did not fail over before it stopped"
        self.assert_healthy(3)

    def scale_out(self) -> None:
        pods = self.kubelet.nodes()
        self.guide.run("Adding members")
        self.assert_healthy(4)
        assert self.kubelet.nodes()[:3] == pods, "a member was restarted"
        assert all(Client(pod.ip).call("AUTH", "report", "report-secret") == "OK" for pod in self.kubelet.nodes())

    def scale_in(self) -> None:
        """Removes the pod that is the primary."""
        *pods, last = self.kubelet.nodes()
        assert Client(last.ip, self.password).call("CLUSTER", "FAILOVER") == "OK"
        wait_for("a write to the last pod", lambda: self.primary() is last)
        self.guide.run("Removing members")
        self.assert_healthy(3)
        assert self.kubelet.nodes() == pods, "a member was restarted"

    def delete_primary(self) -> None:
        primary = self.primary()
        self.guide.shell(f"kubectl delete pod {primary.name}")
        assert HANDOVER in primary.log(), "the primary did not fail over before it stopped"
        self.assert_healthy(3)

    def crash_primary(self) -> None:
        primary = self.primary()
        primary.process.kill()
        wait_for("the pod to stop", lambda: not primary.is_running)
        self.assert_healthy(3)


def check_kubernetes_group(server: Path, work: Path) -> None:
    require("haproxy")
    cluster, kubelet, guide = start_kubernetes(server, work)
    it = Scenario(kubelet, guide)
    run_steps("kubernetes_group", cluster, kubelet, it.install, it.refuse_changes, it.restart, it.scale_out, it.scale_in,
              it.delete_primary, it.crash_primary)
    assert not guide.sections.keys() & GROUP_SECTIONS
