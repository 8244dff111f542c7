#!/usr/bin/env python3
"""Builds the packages from an existing server binary and tests them as a user would.

usage: test.py SERVER

Everything runs in separate namespaces, so nothing is installed on the host and no host port is used. The pods
of the Kubernetes manifest run as processes, each in the container image with its own address, volume and
name. A check whose prerequisites are missing is reported as skipped.
"""

from __future__ import annotations

import fcntl
import os
import re
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

HERE = Path(__file__).resolve().parent
PASSWORD = "a password"
PODS = 6


class Skipped(Exception):
    """A prerequisite of the check is missing."""


def require(*commands: str) -> None:
    for command in commands:
        if not shutil.which(command):
            raise Skipped(f"{command} not found")


def run(*argv: object, **options) -> str:
    """Runs a command that must succeed and returns its output."""
    done = subprocess.run([str(arg) for arg in argv], text=True, capture_output=True, timeout=120, **options)
    assert done.returncode == 0, f"{argv}: exit code {done.returncode}\n{done.stdout[-3000:]}{done.stderr[-3000:]}"
    return done.stdout


def wait_for(what: str, done, seconds: float = 60) -> None:
    deadline = time.monotonic() + seconds
    while not done():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)


class Client:
    """A minimal RESP client without pipelining."""

    def __init__(self, ip: str, password: str | None = None):
        self.socket = socket.create_connection((ip, 6379), timeout=5)
        self.file = self.socket.makefile("rb")
        if password:
            assert self.call("AUTH", password) == "OK"

    def call(self, *argv: object) -> str | None:
        parts = [str(arg).encode() for arg in argv]
        self.socket.sendall(b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(p), p) for p in parts))
        line = self.file.readline().decode()
        if not line.endswith("\r\n"):
            raise ConnectionError("closed")
        if line[0] != "$":
            return line[1:-2]
        length = int(line[1:])
        return None if length < 0 else self.file.read(length + 2)[:-2].decode()


# ---- the manual and the completions ------------------------------------------------------------------


def check_manual(server: Path, work: Path) -> None:
    require("mandoc")
    page = work / "tsubame.1"
    page.write_text(run(server, "man"))
    warnings = subprocess.run(["mandoc", "-Tlint", "-Wwarning", page], text=True, capture_output=True).stdout.splitlines()
    assert all("missing date" in warning for warning in warnings), warnings
    # Remove the overstrike sequences that mark bold text.
    shown = re.sub(r".\x08", "", run("mandoc", "-Tascii", page))
    assert "appendfsync everysec|always|no" in shown


def check_bash(server: Path, work: Path) -> None:
    require("bash")
    script = work / "completions"
    script.write_text(run(server, "completions", "bash"))

    def completions(*argv: str) -> list[str]:
        shell_code = 'source "$0"; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1)); _tsubame; echo "${COMPREPLY[*]}"'
        return run("bash", "-c", shell_code, script, "tsubame", *argv).split()

    assert completions("--appendf") == ["--appendfilename", "--appendfsync"]
    assert completions("x.conf", "--appendfsync", "e") == ["everysec"]
    assert completions("check-a") == ["check-aof"]


def check_fish(server: Path, work: Path) -> None:
    require("fish")
    script = work / "completions.fish"
    script.write_text(run(server, "completions", "fish"))
    completions = run("fish", "-c", f"source {script}; complete -C 'tsubame --appendfs'; complete -C 'tsubame --appendfsync e'")
    assert completions.startswith("--appendfsync\t") and "\neverysec\t" in completions, completions


def check_zsh(server: Path, work: Path) -> None:
    require("zsh")
    (work / "functions").mkdir()
    (work / "functions/_tsubame").write_text(run(server, "completions", "zsh"))
    # Completion needs a terminal, so run a second zsh on a pseudo-terminal.
    shell_code = f"""
        zmodload zsh/zpty
        zpty shell 'TERM=dumb HOME={work} zsh -f -i'
        zpty -w shell 'PROMPT=; fpath=({work}/functions $fpath); autoload compinit; compinit -u -D; echo rea""dy'
        while zpty -r shell line; do [[ $line == *ready* ]] && break; done
        zpty -w -n shell $'tsubame --appendfs\\t'
        sleep 1
        zpty -w -n shell $'ev\\t'
        sleep 1
        while zpty -r -t shell line; do print -r -- "$line"; done
        zpty -d shell
    """
    shown = run("zsh", "-f", "-c", shell_code)
    assert re.search(r"--appendfsync\s+everysec", re.sub(r"\x1b\[[^a-zA-Z]*[a-zA-Z]|.\x08", "", shown)), repr(shown)


# ---- the Debian package --------------------------------------------------------------------------------


def check_unit(_: Path, work: Path) -> None:
    require("systemd-analyze")
    unit = work / "tsubame.service"
    unit.write_text((HERE / "debian/tsubame.service").read_text().replace("/usr/bin/tsubame", "/bin/true"))
    run("systemd-analyze", "verify", "--man=no", unit)
    if "--threshold" in run("systemd-analyze", "--help"):
        # The threshold is an exposure score out of 100.
        run("systemd-analyze", "security", "--offline=yes", "--threshold=20", unit)


def check_deb(server: Path, work: Path) -> None:
    require("dh", "dpkg")
    if os.geteuid() != 0 or not IN_NAMESPACES:
        raise Skipped("only root can install a package")
    environment = os.environ | {"TSUBAME_BINARY": str(server), "DPKG_DEB_COMPRESSOR_LEVEL": "0"}
    deb = Path(run(HERE.parent / "scripts/package", "deb", work, env=environment).strip())
    # Install into an overlay of the host's root, so that all changes are discarded.
    root = work / "root"
    (work / "mnt").mkdir()
    run("mount", "-t", "tmpfs", "tmpfs", work / "mnt")
    for directory in (root, work / "mnt/changes", work / "mnt/work"):
        directory.mkdir()
    layers = f"lowerdir=/,upperdir={work}/mnt/changes,workdir={work}/mnt/work"
    if subprocess.run(["mount", "-t", "overlay", "overlay", "-o", layers, root], capture_output=True).returncode:
        raise Skipped("overlayfs is unavailable: the package was built but not installed")
    run("mount", "--rbind", "/proc", root / "proc")
    run("mount", "--rbind", "/dev", root / "dev")
    (root / "run").mkdir(exist_ok=True)

    def inside(*argv: str) -> str:
        return run("chroot", root, *argv, env={"PATH": os.environ["PATH"], "DEBIAN_FRONTEND": "noninteractive"})

    shutil.copy(deb, root / "tsubame.deb")
    # Ignore dependencies, which apt would install on a real system.
    install = ["dpkg", "--force-depends", "--force-confold", "--install", "/tsubame.deb"]
    inside(*install)
    assert inside("stat", "-c", "%U %a", "/etc/tsubame/tsubame.conf").split() == ["tsubame", "640"]
    # Emulate how systemd starts the unit.
    unit = (root / "lib/systemd/system/tsubame.service").read_text()
    command = re.search(r"^ExecStart=(.*)$", unit, re.M)[1].split()
    inside("install", "-d", "-o", "tsubame", "/var/lib/tsubame")
    notified = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    notified.settimeout(60)
    notified.bind(f"{root}/run/notify")
    os.chmod(root / "run/notify", 0o777)
    service = subprocess.Popen(["chroot", "--userspec=tsubame:tsubame", root, *command],
                               env=os.environ | {"NOTIFY_SOCKET": "/run/notify"}, stdout=subprocess.DEVNULL)
    while b"READY=1" not in notified.recv(4096):
        pass
    client = Client("127.0.0.1")
    assert client.call("SET", "key", "value") == "OK"
    assert client.call("CONFIG", "SET", "maxmemory", "77mb") == "OK" and client.call("CONFIG", "REWRITE") == "OK"
    service.terminate()
    assert service.wait(60) == 0
    assert (root / "var/lib/tsubame/dump.rdb").exists()

    def has_rewritten_config() -> bool:
        return "maxmemory 77mb" in (root / "etc/tsubame/tsubame.conf").read_text()

    inside(*install)
    assert has_rewritten_config(), "an update has overwritten the configuration"
    inside("dpkg", "--remove", "tsubame")
    assert has_rewritten_config() and not (root / "usr/bin/tsubame").exists()
    inside("dpkg", "--purge", "tsubame")
    assert not (root / "etc/tsubame").exists() and not (root / "var/lib/tsubame").exists()


# ---- the image and the manifest ------------------------------------------------------------------------


def image(server: Path, work: Path) -> Path:
    """Builds the container image once and returns its root file system."""
    require("umoci")
    directory = work.parent / "unpacked"
    if not directory.exists():
        packed = run(HERE.parent / "scripts/package", "oci", work, env=os.environ | {"TSUBAME_BINARY": str(server)})
        (work / "layout").mkdir()
        run("tar", "-C", work / "layout", "-xf", packed.strip())
        if shutil.which("skopeo"):
            run("skopeo", "inspect", f"oci:{work}/layout")
        tag = re.search(r"_([^_]*)_oci", packed)[1]
        run("umoci", "unpack", "--rootless", "--image", f"{work}/layout:{tag}", directory)
    return directory / "rootfs"


def check_image(server: Path, work: Path) -> None:
    files = image(server, work)
    size = sum(path.stat().st_size for path in files.rglob("*") if path.name != "tsubame" and not path.is_symlink())
    assert size < 8 << 20, f"{size} bytes in addition to the server"
    if not IN_NAMESPACES:
        raise Skipped("the image was built but not run: namespaces are unavailable")
    assert "Tsubame server" in run("chroot", files, "/usr/bin/tsubame", "--version")


class Pod:
    """Emulates a pod of the StatefulSet: the image, a volume, and an address with a DNS name."""

    def __init__(self, number: int, work: Path, files: Path, container: dict):
        self.name, self.files, self.container = f"tsubame-{number}", files, container
        self.work, self.volume = work, work / f"volume-{number}"
        self.volume.mkdir()
        self.volume.chmod(0o777)
        self.process: subprocess.Popen | None = None
        self.ip = ""

    def start(self, ip: str) -> None:
        self.ip = ip
        fields = {"status.podIP": ip, "metadata.name": self.name, "metadata.namespace": "default"}
        secret = {"password": PASSWORD, "bus-secret": "0123456789abcdef" * 3}
        values: dict[str, str] = {}

        def expand(text: str) -> str:
            return re.sub(r"\$\((\w+)\)", lambda name: values[name[1]], text)

        for variable in self.container["env"]:
            source = variable.get("valueFrom", {})
            if "fieldRef" in source:
                values[variable["name"]] = fields[source["fieldRef"]["fieldPath"]]
            elif "secretKeyRef" in source:
                values[variable["name"]] = secret[source["secretKeyRef"]["key"]]
            else:
                values[variable["name"]] = expand(variable["value"])
        args = [expand(arg) for arg in self.container["args"]]
        # The pods share one network here, so each binds only its own address.
        args += ["--bind", ip, "--admin-bind", ip]
        log = (self.volume / "log").open("ab")
        self.process = subprocess.Popen(container_command(self.work, self.files, self.volume, args), stdout=log, stderr=log)

    def is_ready(self) -> bool:
        probe = self.container["readinessProbe"]["httpGet"]
        port = next(port["containerPort"] for port in self.container["ports"] if port["name"] == probe["port"])
        assert self.process.poll() is None, f"{self.name} has exited:\n{(self.volume / 'log').read_text()[-2000:]}"
        try:
            return urllib.request.urlopen(f"http://{self.ip}:{port}{probe['path']}", timeout=5).status == 200
        except OSError:
            return False

    def client(self) -> Client:
        return Client(self.ip, PASSWORD)

    def stop(self) -> None:
        self.process.terminate()


def container_command(work: Path, files: Path, volume: Path, args: list[str]) -> list[str]:
    """Returns a command that runs the image with these arguments, as a container runtime would."""
    user = ["--userspec=1000:1000"] if os.environ.get(AS_ROOT) else []
    script = f"""
        mount --rbind {files} {files} && cd {files}
        mount --bind {volume} data && mount --bind {work}/configuration etc/tsubame && mount --bind {work}/hosts etc/hosts
        mount --rbind /proc proc && mount --rbind /dev dev && mount -o remount,bind,ro {files}
        exec chroot {' '.join(user)} {files} /usr/bin/tsubame "$@"
    """
    return ["unshare", "--mount", "sh", "-ec", script, "sh", *args]


class Writer(threading.Thread):
    """Increments keys on all nodes while the cluster changes, and detects lost acknowledged writes."""

    def __init__(self, pods: list[Pod]):
        super().__init__(daemon=True)
        self.pods, self.should_stop, self.lost, self.writes, self.longest = pods, False, "", 0, 0.0

    def run(self) -> None:
        clients: dict[str, Client] = {}
        counts = {"a": 0, "b": 0, "c": 0, "d": 0}
        ip = self.pods[0].ip
        for iteration in range(1 << 40):
            key = "abcd"[iteration % 4]
            started = time.monotonic()
            while not self.should_stop:
                try:
                    if ip not in clients:
                        clients[ip] = Client(ip, PASSWORD)
                    reply = clients[ip].call("INCR", key)
                except OSError:
                    # The increment may or may not have been applied.
                    clients.pop(ip, None)
                    ip = self.pods[iteration % PODS].ip
                    iteration += 1
                    time.sleep(0.01)
                    continue
                if reply.startswith("MOVED"):
                    ip = reply.split()[2].rsplit(":", 1)[0]
                elif reply.isdigit():
                    if int(reply) <= counts[key]:
                        self.lost = f"{key} was {counts[key]}, and then {reply}"
                    counts[key] = int(reply)
                    self.writes += 1
                    break
                else:
                    time.sleep(0.01)
            if self.should_stop:
                return
            self.longest = max(self.longest, time.monotonic() - started)


def check_pods(server: Path, work: Path) -> None:
    if not IN_NAMESPACES:
        raise Skipped("namespaces are unavailable")
    try:
        import yaml
    except ImportError:
        raise Skipped("python3-yaml not found") from None
    files = image(server, work)
    for directory in ("proc", "dev", "etc/tsubame"):
        (files / directory).mkdir(exist_ok=True)
    (files / "etc/hosts").touch()
    resources = {(resource["kind"], resource["metadata"]["name"]): resource
              for resource in yaml.safe_load_all((HERE / "kubernetes/cluster.yaml").read_text())}
    (work / "configuration").mkdir()
    for name, text in resources["ConfigMap", "tsubame"]["data"].items():
        (work / "configuration" / name).write_text(text)
    nodes = resources["StatefulSet", "tsubame"]["spec"]
    assert nodes["replicas"] == PODS and nodes["podManagementPolicy"] == "Parallel"
    container = nodes["template"]["spec"]["containers"][0]
    version = re.search(r"tsubame=(\S+)", run(server, "--version"))[1]
    assert container["image"].endswith(f":{version}"), f"{container['image']} does not match version {version}"
    pods = [Pod(number, work, files, container) for number in range(PODS)]

    def update_dns() -> None:
        """Writes the records that cluster DNS would serve, including those of pods that are not ready."""
        service = nodes["serviceName"]
        lines = [f"{pod.ip} {pod.name}.{service} {pod.name}.{service}.default.svc.cluster.local" for pod in pods]
        (work / "hosts").write_text("\n".join(lines) + "\n")

    def start_all(addresses: list[str]) -> None:
        (work / "hosts").touch()
        for pod, ip in zip(pods, addresses):
            pod.start(ip)
        update_dns()

    def form() -> str:
        job = resources["Job", "tsubame-form"]["spec"]["template"]["spec"]["containers"][0]
        return run(*container_command(work, files, work, job["args"]), env=os.environ | {"REDISCLI_AUTH": PASSWORD})

    def is_converged() -> bool:
        addresses = {pod.ip for pod in pods}
        for pod in pods:
            client = pod.client()
            lines = client.call("CLUSTER", "NODES").splitlines()
            if "cluster_state:ok" not in client.call("CLUSTER", "INFO") or any("fail" in line for line in lines):
                return False
            if {line.split()[1].split(":")[0] for line in lines} != addresses:
                return False
        return True

    addresses = [f"127.0.1.{number + 1}" for number in range(PODS)]
    start_all(addresses)
    assert "has 3 shard(s) and 6 node(s)" in form()
    assert "Nothing to change" in form()
    wait_for("all pods to be ready", lambda: all(pod.is_ready() for pod in pods))
    roles = [re.search(r"role:(\w+)", pod.client().call("INFO", "replication"))[1] for pod in pods]
    assert roles == ["master"] * 3 + ["slave"] * 3, roles
    for pod in pods:
        assert "accepts unauthenticated connections" not in (pod.volume / "log").read_text()
        with socket.create_connection((pod.ip, 16379), timeout=60) as intruder:
            intruder.sendall(b"RCmb\0\0\x08\xd0")  # The start of a message. An open bus waits for the rest.
            assert intruder.recv(1) == b"", f"{pod.name} answers an unauthenticated peer"

    # Restart all pods at once. Most get an address that another pod had before.
    writer = Writer(pods)
    writer.start()
    wait_for("something to be written", lambda: writer.writes > 100)
    writer.should_stop = True
    writer.join()
    before = writer.writes
    for pod in pods:
        pod.process.kill()
        pod.process.wait()
    started = time.monotonic()
    start_all([*addresses[2:], "127.0.2.1", "127.0.2.2"])
    wait_for("the pods to find each other", lambda: all(pod.is_ready() for pod in pods) and is_converged())
    print(f"  all pods found each other at new addresses in {time.monotonic() - started:.1f} s")

    # A rolling update replaces the pods in reverse order while a client writes.
    writer = Writer(pods)
    writer.start()
    started = time.monotonic()
    for number, pod in reversed(list(enumerate(pods))):
        pod.stop()
        assert pod.process.wait(60) == 0, (pod.volume / "log").read_text()[-2000:]
        pod.start(f"127.0.3.{number + 1}")
        update_dns()
        wait_for(f"{pod.name} to be ready", pod.is_ready)
        wait_for("the other nodes to learn its address", is_converged)
    writer.should_stop = True
    writer.join()
    assert not writer.lost, f"an acknowledged write was lost: {writer.lost}"
    print(f"  an update of {PODS} pods in {time.monotonic() - started:.0f} s: {before + writer.writes} writes, none lost, "
          f"maximum latency {writer.longest:.2f} s")
    assert writer.longest < 5, "a write waited for the node timeout: no failover happened before shutdown"
    for pod in pods:
        pod.process.kill()


def check_manifest(_: Path, __: Path) -> None:
    try:
        import kubernetes_validate  # noqa: F401
    except ImportError:
        raise Skipped("kubernetes-validate not installed") from None
    run(sys.executable, "-m", "kubernetes_validate", "--strict", HERE / "kubernetes/cluster.yaml")


# ---- main ----------------------------------------------------------------------------------------------

CHECKS = [check_manual, check_bash, check_zsh, check_fish, check_unit, check_deb, check_image, check_manifest, check_pods]
# Set inside the namespaces: the working directory, and whether real root created them and can
# therefore switch users.
INSIDE, AS_ROOT = "TSUBAME_TEST_FOLDER", "TSUBAME_TEST_AS_ROOT"
IN_NAMESPACES = INSIDE in os.environ


def run_in_namespaces(directory: str) -> int | None:
    """Runs the checks in new namespaces. Returns None if namespaces are unavailable.

    Processes and mounts end with the namespaces. Only then can the directory be deleted.
    """
    unshare = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    is_root = os.geteuid() == 0
    if not is_root:
        unshare.append("--map-root-user")
    if not shutil.which("unshare") or subprocess.run([*unshare, "true"], capture_output=True).returncode:
        return None
    environment = os.environ | {INSIDE: directory, AS_ROOT: "1" if is_root else ""}
    return subprocess.run([*unshare, sys.executable, __file__, *sys.argv[1:]], env=environment).returncode


def check_all(server: Path, directory: Path) -> int:
    passed = failed = skipped = 0
    for check in CHECKS:
        name = check.__name__.removeprefix("check_")
        work = directory / name
        work.mkdir()
        started = time.monotonic()
        try:
            check(server, work)
            passed += 1
            print(f"ok: {name} ({time.monotonic() - started:.1f} s)", flush=True)
        except Skipped as reason:
            skipped += 1
            print(f"skipped: {name} ({reason})", flush=True)
        except (AssertionError, OSError, subprocess.SubprocessError) as error:
            failed += 1
            print(f"FAILED: {name}: {type(error).__name__}: {error}", flush=True)
    print(f"{passed} passed, {failed} failed, {skipped} skipped")
    return 1 if failed else 0


def main() -> int:
    if len(sys.argv) != 2:
        print(__doc__)
        return 2
    server = Path(sys.argv[1]).resolve()
    if IN_NAMESPACES:
        with socket.socket() as any_socket:  # SIOCSIFFLAGS, IFF_UP
            fcntl.ioctl(any_socket, 0x8914, struct.pack("16sh14x", b"lo", 1))
        return check_all(server, Path(os.environ[INSIDE]))
    with tempfile.TemporaryDirectory(prefix="tsubame-") as directory:
        os.chmod(directory, 0o755)
        result = run_in_namespaces(directory)
        return check_all(server, Path(directory)) if result is None else result


if __name__ == "__main__":
    sys.exit(main())
