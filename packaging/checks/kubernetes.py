"""Runs docs/kubernetes.md with Helm and a real control plane, and checks the outcome of each section."""

from __future__ import annotations

import base64
import contextlib
import json
import os
import socket
import threading
import time
import urllib.request
from pathlib import Path

from . import chart, control_plane
from .control_plane import UNVERIFIED, ControlPlane
from .guide import Guide
from .image import image, image_name
from .kubelet import Kubelet, Pod, read_secret
from .support import HERE, IN_NAMESPACES, Client, Skipped, require, run, wait_for

KEYS = 50
# The sections that kubernetes_group.py runs.
GROUP_SECTIONS = ["Installing a group", "Changing the password", "Adding members", "Removing members"]
# Without a kubelet, the API server cannot serve `kubectl exec POD -- COMMAND`.
PRELUDE = 'kubectl() {{ if [[ $1 == exec ]]; then sh "{pods}/exec-$2" "${{@:4}}"; else command kubectl "$@"; fi; }}'


class Writer(threading.Thread):
    """Increments keys on all shards while the cluster changes, and detects lost acknowledged writes."""

    def __init__(self, kubelet: Kubelet):
        super().__init__(daemon=True)
        self.kubelet, self.password = kubelet, read_secret("tsubame")["password"]
        self.counts = {f"counter:{number}": 0 for number in range(KEYS)}
        self.clients: dict[str, Client] = {}
        self.owners: dict[str, str] = {}
        self.lost, self.writes, self.longest, self.should_stop = "", 0, 0.0, False

    def run(self) -> None:
        while not self.should_stop:
            key, started = f"counter:{self.writes % KEYS}", time.monotonic()
            while not self.should_stop and not self.increment(key):
                time.sleep(0.05)
            self.longest = max(self.longest, time.monotonic() - started)
            time.sleep(0.015)

    def increment(self, key: str) -> bool:
        try:
            ip = self.owners.pop(key, None) or socket.gethostbyname("tsubame")
            client = self.clients.pop(ip, None) or Client(ip, self.password)
            reply = client.call("INCR", key)
        except OSError:
            # The increment may or may not have been applied.
            return False
        self.clients[ip] = client
        if reply.startswith("MOVED"):
            self.owners[key] = reply.split()[2].rsplit(":", 1)[0]
        elif reply.isdigit():
            if int(reply) <= self.counts[key]:
                self.lost = f"{key} was {self.counts[key]}, and then {reply}"
            self.counts[key], self.owners[key] = int(reply), ip
            self.writes += 1
        return reply.isdigit()

    def verify(self) -> None:
        """Waits until every key has been written again."""
        goal = self.writes + KEYS
        wait_for("a write to every key", lambda: self.writes > goal)
        assert not self.lost, f"an acknowledged write was lost: {self.lost}"


class Scenario:
    def __init__(self, kubelet: Kubelet, guide: Guide):
        self.kubelet, self.guide = kubelet, guide

    def client(self, pod: Pod) -> Client:
        return Client(pod.ip, self.writer.password)

    def status(self) -> dict:
        command = "kubectl exec tsubame-0 -- tsubame cluster status tsubame-0.tsubame-nodes:6379 --json 2>/dev/null"
        return json.loads(self.guide.attempt(command)[1])

    def assert_layout(self, shards: int) -> None:
        """Checks that the pods form equal shards with one replica each."""
        wait_for("the removed pods to stop", lambda: len(self.kubelet.nodes()) == 2 * shards)
        wait_for("a healthy cluster", lambda: self.status()["error"] is None)
        nodes = self.status()["nodes"]
        slots = {node["id"]: sum(last - first + 1 for first, last in node["slots"]) for node in nodes if node["slots"]}
        assert len(nodes) == 2 * shards and all(abs(count - 16384 / shards) < 1 for count in slots.values()), nodes
        assert sorted(node["primary_id"] for node in nodes if node["primary_id"]) == sorted(slots), nodes

    def assert_users(self) -> None:
        for pod in self.kubelet.nodes():
            for user, password in [("shop", "shop-secret"), ("report", "report-secret")]:
                assert Client(pod.ip).call("AUTH", user, password) == "OK", f"{pod.name} lacks the user {user}"

    @contextlib.contextmanager
    def without_restart(self):
        """Checks that the remaining pods keep running."""
        before = self.kubelet.nodes()
        yield
        assert all(old is new for old, new in zip(before, self.kubelet.nodes())), "a pod was restarted"

    def install(self) -> None:
        self.guide.run("Installing")
        self.writer = Writer(self.kubelet)
        self.writer.start()
        self.guide.run("Connecting")
        self.assert_layout(3)
        assert not self.status()["warnings"], "a replica shares the host of its primary"
        for pod in self.kubelet.nodes():
            with socket.create_connection((pod.ip, 16379), timeout=60) as intruder:
                intruder.sendall(b"RCmb\0\0\x08\xd0")  # The start of a message. An open bus waits for the rest.
                assert intruder.recv(1) == b"", f"{pod.name} answers an unauthenticated peer"
        self.writer.verify()

    def restart_for_new_users(self) -> None:
        pods, secrets = self.kubelet.nodes(), read_secret("tsubame")
        self.guide.run("Creating users with ACL SETUSER")
        self.writer.longest = 0
        self.guide.run("Declaring users")
        assert all(pod.process.poll() == 0 for pod in pods), "a pod was not replaced, or did not exit cleanly"
        assert read_secret("tsubame") == secrets, "the upgrade changed the secrets"
        self.assert_users()
        self.writer.verify()
        assert self.writer.longest < 5, "a write waited for the node timeout: no failover happened before shutdown"

    def scale_out(self) -> None:
        with self.without_restart():
            self.guide.run("Scaling out")
        self.assert_layout(4)
        self.assert_users()

    def refuse_to_scale_in(self) -> None:
        """The remaining nodes have no memory for more keys, so the pods must stay."""
        pods = self.kubelet.nodes()
        assert all(self.client(pod).call("CONFIG", "SET", "maxmemory", 1) == "OK" for pod in pods)
        for command in ["helm upgrade tsubame $CHART --reuse-values --set shards=3", "helm rollback tsubame 1"]:
            status, output = self.guide.attempt(command)
            assert status != 0 and "maxmemory" in self.kubelet.pods[-1].log(), output
            assert self.guide.shell("kubectl get statefulset tsubame -o jsonpath={.spec.replicas}") == "8"
        self.guide.shell("kubectl delete secret -l owner=helm,name=tsubame,status=pending-rollback")
        assert all(self.client(pod).call("CONFIG", "SET", "maxmemory", "1gb") == "OK" for pod in pods)

    def scale_in(self) -> None:
        # The pods that will be deleted become primaries, so that they have slots.
        for pod in self.kubelet.nodes()[6:]:
            client = self.client(pod)
            client.call("CLUSTER", "FAILOVER")
            wait_for("the failover", lambda: "role:master" in client.call("INFO", "replication"))
        with self.without_restart():
            self.guide.run("Scaling in")
        self.assert_layout(3)
        self.writer.verify()

    def crash_all(self) -> None:
        """Restarts all pods at once. Most get an address that another pod had before."""
        self.writer.should_stop = True
        self.writer.join()
        pods = self.kubelet.nodes()
        self.kubelet.reused_addresses = [pod.ip for pod in pods[2:]]
        for pod in pods:
            pod.process.kill()
        for pod in pods:
            pod.process.wait()
        # The StatefulSet replaces failed pods.
        wait_for("new pods", lambda: sum(pod.is_ready and pod not in pods for pod in self.kubelet.nodes()) == 6)
        self.assert_layout(3)
        self.assert_users()
        self.writer.clients.clear()
        for key in self.writer.counts:
            wait_for(f"a write to {key}", lambda: self.writer.increment(key))
        assert not self.writer.lost, f"an acknowledged write was lost: {self.writer.lost}"

    def install_with_tls(self) -> None:
        self.guide.run("Uninstalling")
        self.guide.run("TLS and existing secrets")
        assert all("AWS_ACCESS_KEY_ID=id" in " ".join(pod.process.args) for pod in self.kubelet.nodes("secure-tsubame"))
        user = read_secret("secure-tsubame-users")
        login = base64.b64encode(f"{user['metrics-username']}:{user['metrics-password']}".encode()).decode()
        metrics = ""
        for pod in self.kubelet.nodes("secure-tsubame"):
            scrape = urllib.request.Request(f"https://{pod.ip}:8079/metrics", headers={"Authorization": f"Basic {login}"})
            metrics += urllib.request.urlopen(scrape, context=UNVERIFIED).read().decode()
        missing = [name for name in chart.server_metrics() if f"\n{name} " not in metrics and f"\n{name}{{" not in metrics]
        assert not missing, f"the alerts use metrics that the server lacks: {missing}"

    def install_standalone(self) -> None:
        self.guide.run("Standalone server")
        (pod,) = self.kubelet.nodes("single-tsubame")
        self.guide.run("External clients and environment variables")
        assert pod.process.poll() == 0, "the pod was not replaced, or did not exit cleanly"
        (pod,) = self.kubelet.nodes("single-tsubame")
        assert "TZ=UTC" in " ".join(pod.process.args)
        client = Client(pod.ip, read_secret("single-tsubame")["password"])
        assert client.call("GET", "b") == "2"
        assert self.guide.shell("kubectl get service single-tsubame -o jsonpath={.spec.type}") == "NodePort"
        for change in ["single $CHART --set standalone=false", "secure $CHART --set standalone=true"]:
            status, output = self.guide.attempt(f"helm upgrade {change}")
            assert status != 0 and "cannot be changed" in output, output
        # The test has no scheduler, so the API server only validates the spreading.
        self.guide.shell("helm template zones $CHART --kube-version=1.35.0 --set spreadByZone=true"
                         " --no-hooks | kubectl create --dry-run=server -f -")


def start_kubernetes(server: Path, work: Path) -> tuple[ControlPlane, Kubelet, Guide]:
    if not IN_NAMESPACES:
        raise Skipped("namespaces are unavailable")
    require("helm", "kubectl", "redis-cli", "umoci", *control_plane.PROGRAMS)
    # etcd and the nodes call fsync often.
    run("mount", "-t", "tmpfs", "tmpfs", work)
    cluster = ControlPlane(work / "control-plane")
    files = image(server, work)
    cluster.wait_until_ready()
    kubelet = Kubelet(work / "pods", files, image_name(server))
    kubelet.start()
    home = work / "home"
    home.mkdir()
    (home / "packaging").symlink_to(HERE)
    os.environ.update(KUBECONFIG=str(cluster.kubeconfig), HOME=str(home))
    return cluster, kubelet, Guide(HERE.parent / "docs/kubernetes.md", home, PRELUDE.format(pods=kubelet.work))


def run_steps(name: str, cluster: ControlPlane, kubelet: Kubelet, *steps) -> None:
    for step in steps:
        started = time.monotonic()
        try:
            step()
            assert not kubelet.errors, "a pod could not be run"
        except Exception:
            print(cluster.logs(), kubelet.logs(), sep="\n")
            raise
        print(f"  {name}: {step.__name__} ({time.monotonic() - started:.1f} s)", flush=True)


def check_kubernetes(server: Path, work: Path) -> None:
    cluster, kubelet, guide = start_kubernetes(server, work)
    scenario = Scenario(kubelet, guide)
    run_steps("kubernetes", cluster, kubelet, scenario.install, scenario.restart_for_new_users, scenario.scale_out,
              scenario.refuse_to_scale_in, scenario.scale_in, scenario.crash_all, scenario.install_with_tls,
              scenario.install_standalone)
    assert list(guide.sections) == GROUP_SECTIONS, f"these sections were not run: {list(guide.sections)}"
