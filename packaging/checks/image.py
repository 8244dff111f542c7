"""The container image, and the commands of the Dockerfile and the Compose file.

No container engine is used. The commands run in the image that `scripts/package oci` builds.
test_docker.py tests the image with Docker.
"""

from __future__ import annotations

import fcntl
import json
import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

from .support import AS_ROOT, HERE, IN_NAMESPACES, Client, Skipped, assert_notices, require, run, wait_for


def image(server: Path, work: Path) -> Path:
    """Builds the container image once for all groups, and returns its root file system."""
    require("umoci")
    directory = work.parent.parent / "image"
    with directory.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not directory.exists():
            unpack_image(server, work, directory)
    return directory / "rootfs"


def unpack_image(server: Path, work: Path, directory: Path) -> None:
    environment = os.environ | {"TSUBAME_BINARY": str(server)}
    packed = run(HERE.parent / "scripts/package", "oci", work, env=environment)
    (work / "layout").mkdir()
    run("tar", "-C", work / "layout", "-xf", packed.strip())
    if shutil.which("skopeo"):
        run("skopeo", "inspect", f"oci:{work}/layout")
    tag = re.search(r"_([^_]*)_oci", packed)[1]
    run("umoci", "unpack", "--rootless", "--image", f"{work}/layout:{tag}", directory)


def check_image(server: Path, work: Path) -> None:
    files = image(server, work)
    assert_notices((files / "usr/share/doc/tsubame/THIRD-PARTY-NOTICES").read_text())
    size = sum(path.stat().st_size for path in files.rglob("*") if path.name != "tsubame" and not path.is_symlink())
    # Most of this is redis-cli with its libraries.
    assert size < 28 << 20, f"{size} bytes in addition to the server"
    if not IN_NAMESPACES:
        raise Skipped("the image was built but not run: namespaces are unavailable")
    assert run("chroot", files, "/usr/bin/tsubame", "--version").startswith("Tsubame ")


def image_name(server: Path) -> str:
    return "tsubame:" + run(server, "--version").split()[1]


def container(files: Path, mounts: dict[str, Path], environment: dict[str, str]) -> list[str]:
    """Returns the prefix of a command that runs in the image `files`, as a container runtime would run it."""
    steps = [f"mount --rbind {files} {files}", f"cd {files}"]
    for target, source in {"/proc": Path("/proc"), "/dev": Path("/dev"), **mounts}.items():
        point = files / target.lstrip("/")
        point.mkdir(parents=True, exist_ok=True) if source.is_dir() else point.touch()
        steps.append(f"mount --rbind {source} {point}")
    steps.append(f"mount -o remount,bind,ro {files}")
    # Without real root, only one user exists. It must not be root, or the entry point would switch.
    user = "--setuid 1000 --setgid 1000" if os.environ.get(AS_ROOT) else "--map-user 1000 --map-group 1000"
    variables = shlex.join(f"{name}={value}" for name, value in environment.items())
    steps.append(f'exec env -i PATH=/usr/local/bin:/usr/bin {variables} "$(command -v unshare)" --root {files} --wd /data {user} "$@"')
    return ["unshare", "--mount", "sh", "-ec", "\n".join(steps), "sh"]


def dockerfile_command(instruction: str) -> list[str]:
    return json.loads(re.search(rf"^{instruction} .*?(\[.*\])$", (HERE.parent / "Dockerfile").read_text(), re.M)[1])


def check_server(files: Path, volume: Path, command: list[str], environment: dict[str, str], password: str) -> None:
    """Checks the health check of the Dockerfile, and that the data survives a replacement of the container."""
    if not IN_NAMESPACES:
        raise Skipped("namespaces are unavailable")
    volume.mkdir()
    volume.chmod(0o777)
    inside = container(files, {"/data": volume}, environment)

    def is_healthy() -> bool:
        return subprocess.run([*inside, *dockerfile_command("HEALTHCHECK")], capture_output=True).returncode == 0

    for count in ("1", "2"):
        assert not is_healthy()
        process = subprocess.Popen([*inside, *command], stdout=subprocess.DEVNULL)
        try:
            wait_for("the health check to pass", is_healthy)
            client = Client("127.0.0.1", password)
            wait_for("the data to be loaded", lambda: client.call("PING") == "PONG")
            assert client.call("INCR", "starts") == count
        finally:
            process.terminate()
        assert process.wait(60) == 0


def check_docker_run(server: Path, work: Path) -> None:
    guide = (HERE.parent / "docs/docker.md").read_text().replace("\\\n", "").replace("$TSUBAME_PASSWORD", "a password")
    words = shlex.split(re.search(r"^docker run .*", guide, re.M)[0])
    args = words[words.index(image_name(server)) + 1 :]
    assert args[0] == "redis-server"
    files = image(server, work)
    check_server(files, work / "command", dockerfile_command("ENTRYPOINT") + args, {}, "a password")
    check_server(files, work / "entrypoint", args, {}, "a password")


def check_compose(server: Path, work: Path) -> None:
    require("docker-compose")
    command = ["docker-compose", "--file", HERE / "compose.yaml", "config", "--format", "json"]
    service = json.loads(run(*command, env=os.environ | {"TSUBAME_PASSWORD": "a password"}))["services"]["tsubame"]
    assert service["image"] == image_name(server) and Path(service["build"]["context"]) == HERE.parent
    assert [volume["target"] for volume in service["volumes"]] == ["/data"]
    command = dockerfile_command("ENTRYPOINT") + service["command"]
    check_server(image(server, work), work / "volume", command, service["environment"], "a password")


def check_compose_group(server: Path, work: Path) -> None:
    """Starts the members twice. Each has its own loopback address, which differs the second time."""
    require("docker-compose")
    if not IN_NAMESPACES:
        raise Skipped("namespaces are unavailable")
    secrets = {"TSUBAME_PASSWORD": "a password", "TSUBAME_BUS_SECRET": "s" * 32}
    command = ["docker-compose", "--file", HERE / "compose-group.yaml", "config", "--format", "json"]
    services = json.loads(run(*command, env=os.environ | secrets))["services"]
    files, hosts = image(server, work), work / "hosts"
    for count in (1, 2):
        ips, processes = {name: f"127.0.{count}.{name[-1]}" for name in services}, []
        hosts.write_text("".join(f"{ip} {name}\n" for name, ip in ips.items()))
        try:
            for name, service in services.items():
                assert service["image"] == image_name(server)
                volume = work / service["volumes"][0]["source"]
                volume.mkdir(exist_ok=True)
                volume.chmod(0o777)
                inside = container(files, {"/data": volume, "/etc/hosts": hosts}, service["environment"])
                network = [f"--bind={ips[name]}", f"--bind-source-addr={ips[name]}"]
                processes.append(subprocess.Popen(inside + service["entrypoint"] + service["command"] + network, stdout=subprocess.DEVNULL))
            status = [*inside, "tsubame", "cluster", "status", "member-1:6379"]
            wait_for("a healthy group", lambda: subprocess.run(status, capture_output=True).returncode == 0)
            (address,) = {re.search(r"address=([\d.]+)", Client(ip, port=26379).call("INFO"))[1] for ip in ips.values()}
            assert Client(address, "a password").call("INCR", "starts") == str(count)
        finally:
            for process in processes:
                process.kill()
                process.wait()
