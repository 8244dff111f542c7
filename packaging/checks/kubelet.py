"""Runs the pods of the control plane without a container runtime.

This takes the place of the scheduler, the kubelet and the cluster DNS. Each container is a process in the
image, with its volumes and its own loopback address. HAProxy is the program of the host instead. Resource
limits, liveness probes and NetworkPolicies are not applied.
"""

from __future__ import annotations

import base64
import itertools
import json
import os
import re
import shlex
import subprocess
import threading
import time
import traceback
import urllib.request
from pathlib import Path

from .control_plane import NAMESPACE, UNVERIFIED, call, request
from .image import container
from .service_proxy import ServiceProxy
from .support import run

DOMAIN = "default.svc.cluster.local"
HOSTS = 3


def read_secret(name: str) -> dict[str, str]:
    return {key: base64.b64decode(value).decode() for key, value in call("GET", f"{NAMESPACE}/secrets/{name}")["data"].items()}


class Kubelet(threading.Thread):
    def __init__(self, work: Path, files: Path, image: str):
        super().__init__(daemon=True)
        self.work, self.files, self.image = work, files, image
        self.pods: list[Pod] = []
        self.errors: list[str] = []
        # The addresses for the next pods. New ones are used when the list is empty.
        self.reused_addresses: list[str] = []
        self.hosts, self.dns_lock = work / "hosts", threading.Lock()
        self.service_proxies: dict[str, ServiceProxy] = {}
        work.mkdir()
        self.hosts.touch()
        self.update_dns()
        run("mount", "--bind", self.hosts, "/etc/hosts")

    def run(self) -> None:
        by_uid: dict[str, Pod] = {}
        addresses = (f"127.0.1.{number}" for number in itertools.count(1))
        for line in request("GET", f"{NAMESPACE}/pods?watch=true"):
            event = json.loads(line)
            assert event["type"] != "ERROR", event
            metadata = event["object"]["metadata"]
            if event["type"] == "ADDED":
                is_reused = self.reused_addresses and "job-name" not in metadata["labels"]
                pod = Pod(self, event["object"], self.reused_addresses.pop(0) if is_reused else next(addresses))
                by_uid[metadata["uid"]] = pod
                self.pods.append(pod)
                pod.start()
            elif "deletionTimestamp" in metadata or event["type"] == "DELETED":
                by_uid[metadata["uid"]].is_deleted.set()

    def nodes(self, release: str = "tsubame") -> list[Pod]:
        """Returns the running pods of a StatefulSet."""
        pods = [pod for pod in self.pods if pod.is_running and pod.spec.get("subdomain") == f"{release}-nodes"]
        return sorted(pods, key=lambda pod: pod.name)

    def update_dns(self) -> None:
        """Writes the records of the Services. The name of a Service resolves directly to its pods.

        The Service of a single pod gets a fixed address instead, because HAProxy resolves a name only once.
        """
        with self.dns_lock:
            lines = ["127.0.0.1 localhost"]
            for service in call("GET", f"{NAMESPACE}/services")["items"]:
                name, spec = service["metadata"]["name"], service["spec"]
                pods = [pod for pod in self.pods if pod.is_running and "selector" in spec
                        and spec["selector"].items() <= pod.labels.items() and (pod.is_ready or spec.get("publishNotReadyAddresses"))]
                if "statefulset.kubernetes.io/pod-name" in spec.get("selector", {}):
                    uid = service["metadata"]["uid"]
                    if uid not in self.service_proxies:
                        ports = [port["port"] for port in spec["ports"]]
                        self.service_proxies[uid] = ServiceProxy(f"127.0.2.{len(self.service_proxies) + 1}", ports)
                    self.service_proxies[uid].endpoint = pods[-1].ip if pods else None
                    lines.append(f"{self.service_proxies[uid].ip} {name}.{DOMAIN} {name}")
                    continue
                for pod in pods:
                    hosts = [name] + [f"{pod.name}.{name}"] * (pod.spec.get("subdomain") == name)
                    lines += [f"{pod.ip} {host}.{DOMAIN} {host}" for host in hosts]
            # The file is mounted, so it cannot be replaced. It is not truncated, because it has readers.
            with self.hosts.open("r+") as file:
                file.write("\n".join(lines).ljust(8000, "\n"))

    def logs(self) -> str:
        tails = [f"--- {pod.name}\n{pod.log()[-1200:]}" for pod in self.pods[-10:]]
        return "\n".join(tails + self.errors)


class Pod(threading.Thread):
    def __init__(self, kubelet: Kubelet, resource: dict, ip: str):
        super().__init__(daemon=True)
        self.kubelet, self.spec, self.ip = kubelet, resource["spec"], ip
        self.name, self.labels, self.uid = (resource["metadata"][key] for key in ("name", "labels", "uid"))
        self.path, self.work = f"{NAMESPACE}/pods/{self.name}", kubelet.work / self.uid
        self.host = f"host-{int(self.labels.get('apps.kubernetes.io/pod-index', 0)) // 2 % HOSTS}"
        self.is_running = self.is_ready = False
        self.is_deleted = threading.Event()
        self.process: subprocess.Popen | None = None
        self.work.mkdir()
        (self.work / "log").touch()

    def log(self) -> str:
        return (self.work / "log").read_text()

    def run(self) -> None:
        try:
            call("POST", f"{self.path}/binding", {"metadata": {"name": self.name}, "target": {"name": self.host}})
            volumes = {volume["name"]: self.prepare(volume) for volume in self.spec.get("volumes", [])}
            for init in self.spec.get("initContainers", []):
                assert self.launch(init, volumes).wait() == 0, f"an init container failed: {self.log()}"
            (main,) = self.spec["containers"]
            self.process = self.launch(main, volumes)
            self.is_running = True
            self.report("Running")
            self.supervise(main.get("readinessProbe"), main)
            self.is_running = self.is_ready = False
            self.report("Failed" if self.process.returncode else "Succeeded")
            self.is_deleted.wait()
            call("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})
        except Exception:
            self.kubelet.errors.append(f"{self.name}: {traceback.format_exc()}")

    def prepare(self, volume: dict) -> Path:
        """Returns the directory of a volume."""
        if claim := volume.get("persistentVolumeClaim"):
            uid = call("GET", f"{NAMESPACE}/persistentvolumeclaims/{claim['claimName']}")["metadata"]["uid"]
            directory = self.kubelet.work / uid
            directory.mkdir(exist_ok=True)
            directory.chmod(0o777)
            return directory
        directory = self.work / volume["name"]
        directory.mkdir()
        if "secret" in volume:
            files = read_secret(volume["secret"]["secretName"])
        else:
            files = call("GET", f"{NAMESPACE}/configmaps/{volume['configMap']['name']}")["data"]
        for name, text in files.items():
            (directory / name).write_text(text)
        return directory

    def launch(self, spec: dict, volumes: dict[str, Path]) -> subprocess.Popen:
        fields = {"status.podIP": self.ip, "metadata.name": self.name, "spec.nodeName": self.host}
        environment = {}
        for source in spec.get("envFrom", []):
            environment |= read_secret(source["secretRef"]["name"])
        for variable in spec.get("env", []):
            if "value" in variable:
                environment[variable["name"]] = variable["value"]
                continue
            field, secret = (variable["valueFrom"].get(kind) for kind in ("fieldRef", "secretKeyRef"))
            environment[variable["name"]] = fields[field["fieldPath"]] if field else read_secret(secret["name"])[secret["key"]]
        args = [re.sub(r"\$\((\w+)\)", lambda name: environment[name[1]], arg) for arg in spec["args"]]
        mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in spec.get("volumeMounts", [])}
        if spec["image"].startswith("haproxy:"):
            self.kubelet.update_dns()
            for target, source in mounts.items():
                args = [arg.replace(target, str(source)) for arg in args]
            return self.spawn([*spec["command"], *args], environment | {"PATH": os.environ["PATH"]})
        assert spec["image"] == self.kubelet.image, f"{spec['image']} does not match the server's version"
        if "ports" in spec:
            # The pods share one network here, so each binds only its own address.
            args += ["--bind", self.ip, "--admin-bind", self.ip]
        prefix = container(self.kubelet.files, mounts | {"/etc/hosts": self.kubelet.hosts}, environment)
        # The guide's `kubectl exec` runs this script.
        (self.kubelet.work / f"exec-{self.name}").write_text(f'exec {shlex.join(prefix)} "$@"\n')
        return self.spawn([*prefix, "/usr/bin/tsubame", *args])

    def spawn(self, argv: list[str], environment: dict[str, str] | None = None) -> subprocess.Popen:
        with (self.work / "log").open("ab") as log:
            return subprocess.Popen(argv, env=environment, stdout=log, stderr=log)

    def supervise(self, probe: dict | None, spec: dict) -> None:
        """Reports changes of the readiness until the container exits. A container is not restarted."""
        probed = 0.0
        while self.process.poll() is None:
            if self.is_deleted.wait(0.15):
                self.is_ready = False
                self.process.terminate()
                self.kubelet.update_dns()
                self.process.wait(self.spec["terminationGracePeriodSeconds"])
            elif probe and (not self.is_ready or time.monotonic() > probed + probe["periodSeconds"]):
                probed = time.monotonic()
                if self.is_ready != self.probe(probe["httpGet"], spec["ports"]):
                    self.is_ready = not self.is_ready
                    self.report("Running")

    def probe(self, get: dict, ports: list[dict]) -> bool:
        port = next(port["containerPort"] for port in ports if port["name"] == get["port"])
        try:
            url = f"{get['scheme'].lower()}://{self.ip}:{port}{get['path']}"
            return urllib.request.urlopen(url, timeout=5, context=UNVERIFIED).status == 200
        except OSError:
            return False

    def report(self, phase: str) -> None:
        self.kubelet.update_dns()
        ready = {"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime())}
        call("PATCH", f"{self.path}/status", {"status": {"phase": phase, "podIP": self.ip, "conditions": [ready]}})
