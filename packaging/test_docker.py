#!/usr/bin/env python3
"""Runs the tasks of docs/docker.md under writes, on the Docker engine of this machine.

usage: test_docker.py IMAGE [CHECK ...]

It needs root, Compose, and the free port 127.0.0.1:6379. It removes the containers and volumes that
it creates, and touches no others.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import traceback
from contextlib import contextmanager
from pathlib import Path

from checks.support import HERE, Client, run, wait_for
from checks.writer import ReconnectingWriter

# The name of the container, the volume and the Compose project.
NAME = f"tsubame-test-{os.getpid()}"
PASSWORD = "secret"
# Without an AOF, only an orderly stop keeps the writes.
SERVER = f"redis-server --requirepass {PASSWORD}"


def docker(line: str) -> str:
    return run("docker", *shlex.split(line)).strip()


def inspect(name: str = NAME) -> dict:
    return json.loads(docker(f"container inspect {name}"))[0]


def address(name: str = NAME) -> str:
    (network,) = inspect(name)["NetworkSettings"]["Networks"].values()
    if not network["IPAddress"]:
        raise ConnectionError(f"{name} is not running")
    return network["IPAddress"]


def log() -> str:
    return run("sh", "-c", f"docker logs {NAME} 2>&1")


def login(ip: str) -> Client:
    client = Client(ip)
    client.call("AUTH", PASSWORD)
    if client.call("PING") != "PONG":
        raise ConnectionError("not ready")
    return client


@contextmanager
def container(arguments: str):
    """Runs a server until the end of the block."""
    try:
        docker(f"run --detach --name {NAME} {arguments}")
        wait_for("the server to start", lambda: "Ready to accept" in log())
        yield
    except Exception:
        subprocess.run(["docker", "logs", "--tail=20", NAME])
        raise
    finally:
        docker(f"rm --force --volumes {NAME}")


@contextmanager
def writes(find_address):
    writer = ReconnectingWriter(lambda: login(find_address()))
    writer.start()
    try:
        writer.verify()
        yield writer
        writer.verify()
    finally:
        writer.should_stop = True
        writer.join()


def assert_serves(arguments: str, user: int = 999) -> None:
    """Checks the privileges of the server, and that `docker stop` loses no write."""
    with container(arguments), writes(address) as writer:
        status = docker(f"exec {NAME} cat /proc/{writer.primary}/status")
        assert "Uid:" + f"\t{user}" * 4 in status and "CapPrm:\t" + "0" * 16 in status, status
        docker(f"stop {NAME}")
        assert inspect()["State"]["ExitCode"] == 0, arguments
        docker(f"start {NAME}")


def check_guide(image: str, _: Path) -> None:
    """Runs the guide's command, and replaces its container."""
    guide = (HERE.parent / "docs/docker.md").read_text().replace("\\\n", "")
    line = re.search(r"^docker run (.*)", guide, re.M)[1].replace("$TSUBAME_PASSWORD", PASSWORD)
    line = re.sub(r"tsubame:\d\S*", image, line.replace("tsubame:/", f"{NAME}:/"))
    try:
        with container(line), writes(lambda: "127.0.0.1"):
            docker(f"rm --force {NAME}")
            docker(f"run --name {NAME} {line}")
    finally:
        docker(f"volume rm --force {NAME}")


def check_arguments(image: str, work: Path) -> None:
    (work / "redis.conf").write_text(f"requirepass {PASSWORD}\n")
    assert_serves(f"{image} --requirepass {PASSWORD}")
    assert_serves(f"--volume {work}/redis.conf:/data/redis.conf:ro {image} /data/redis.conf")
    assert_serves(f"--entrypoint valkey-server {image} --requirepass {PASSWORD}")
    assert_serves(f"{image} /usr/bin/{SERVER} --logfile /dev/stdout")
    for command, output in (("cluster resize --help", "Usage: tsubame cluster resize"),
                            ("redis-server --version", "Redis server v="),
                            ("redis-cli --version", "redis-cli 7.")):
        assert output in docker(f"run --rm --read-only --user 1000 {image} {command}")


def check_shell(image: str, work: Path) -> None:
    (work / "password").write_text(PASSWORD)
    (work / "password").chmod(0o600)
    script = "echo requirepass $(cat /password) >/etc/a.conf && redis-server /etc/a.conf | cat"
    assert_serves(f"{image} sh -c '{SERVER}'")
    assert_serves(f"{image} sh -c 'cd /data; exec {SERVER}'")
    assert_serves(f"--volume {work}/password:/password {image} /bin/sh -ec '{script}'")
    assert_serves(f"--init --user 1234 {image} sh -c 'cd /data\n{SERVER}'", 1234)
    (work / "start").write_text(f"{SERVER}\nsleep 1000\n")
    assert_serves(f"--volume {work}/start:/start {image} sh /start")
    assert_serves(f"{image} sh -e -c 'exec 2>&1; {SERVER} & sleep 1000'")
    assert_serves(f"--cap-drop KILL {image} sh -ce 'while :; do {SERVER}; done | cat'")
    failure = ["docker", "run", "--rm", image, "sh", "-c", "redis-server --port x || exit 7"]
    assert subprocess.run(failure, capture_output=True).returncode == 7


def check_volumes(image: str, work: Path) -> None:
    arguments = f"--volume {work}/new:/data {image} {SERVER} --appendonly yes"
    assert_serves(arguments)
    # The Redis image leaves files of user 999, or of root after `sh -c`.
    for owner in ("999:999", "0:0"):
        run("chown", "-R", owner, work / "new")
        run("chmod", "-R", "go=", work / "new")
        with container(arguments):
            client = login(address())
            assert client.call("SELECT", 5) == "OK" and int(client.call("INCR", "counter")) > 10


def check_owners(image: str, work: Path) -> None:
    """Only the working directory and the server's files may change their owner."""
    (work / "project").mkdir()
    for name in ("old.rdb", "ping", "notes", "project/dump.rdb"):
        (work / name).touch()
    (work / "appendonlydir").symlink_to("project")
    (work / "soft.rdb").symlink_to("ping")
    os.link(work / "notes", work / "hard.rdb")
    assert_serves(f"--workdir /x --volume {work}:/x {image} {SERVER}")
    with container(f"--volume {work}:/data {image}"):
        (work / "late.rdb").touch()
        if health := inspect()["Config"].get("Healthcheck"):
            subprocess.run(["docker", "exec", NAME, *health["Test"][1:]], timeout=60, check=True)
    changed = {str(it.relative_to(work)) for it in work.rglob("*") if it.lstat().st_uid}
    assert changed == {"old.rdb", "dump.rdb"}, changed
    with container(f"--workdir / {image} --dir /data"):
        assert docker(f"exec {NAME} find / -maxdepth 0 -user 0") == "/"


def check_users(image: str, _: Path) -> None:
    assert_serves(f"--user redis {image} {SERVER}")
    assert_serves(f"--user 1000:1000 --read-only --cap-drop ALL {image} {SERVER}", 1000)
    command = ["docker", "run", "--rm", "--cap-drop=ALL", image]
    refused = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert refused.returncode == 1 and "--user 999:999" in refused.stderr


def check_no_password(image: str, _: Path) -> None:
    with container(f"--health-cmd 'redis-cli ping | grep PONG' --health-interval 1s {image}"):
        wait_for("the health check", lambda: inspect()["State"]["Health"]["Status"] == "healthy")
        assert Client(address()).file.readline().startswith(b"-DENIED")
        assert "ALLOW_EMPTY_PASSWORD=yes" in log()
    with container(f"--env ALLOW_EMPTY_PASSWORD=yes {image}"), writes(address):
        assert docker(f"run --rm {image} valkey-cli -h {address()} ping") == "PONG"
        assert "ALLOW_EMPTY_PASSWORD" not in log()


def check_limits(image: str, work: Path) -> None:
    """Follows the remedy for data that exceeds the memory limit."""
    server = f"--volume {work}/data:/data {image} {SERVER} --appendonly yes"
    server += " --string-compression no --maxmemory-policy allkeys-lru"

    def is_accepted(limit: str) -> bool:
        check = f"docker exec {NAME} tsubame check-config --node 127.0.0.1:6379"
        check += f" --memory-limit {limit} -- --requirepass {PASSWORD} --appendonly yes"
        return subprocess.run(check.split(), capture_output=True).returncode == 0

    with container(f"--cpus 1 --memory 280m {server}"):
        client = login(address())
        assert "\nthreads:1\r" in client.call("INFO", "threads")
        for key in range(3000):
            assert client.call("SET", key, "x" * 65000) == "OK"
        assert is_accepted("280mb") and not is_accepted("279mb")
    small = f"--memory 160m --memory-swap 160m {server} --maxmemory 64mb"
    try:
        docker(f"run --detach --name {NAME} {small}")
        assert docker(f"wait {NAME}") == "137" and "raise that limit" in log()
    finally:
        docker(f"rm --force {NAME}")
    with container(f"{server} --maxmemory 64mb --auto-aof-rewrite-percentage 0"):
        client = login(address())
        wait_for("evictions", lambda: int(client.call("DBSIZE")) < 1024)
        assert not is_accepted("160mb")
        client.call("BGREWRITEAOF")
        wait_for("the rewrite", lambda: is_accepted("160mb"))
    with container(small):
        assert int(login(address()).call("DBSIZE")) > 500


@contextmanager
def project(file: str, image: str, work: Path):
    """Starts a Compose file with `image`. Yields a function that runs a command of Compose."""
    (work / file).write_text(re.sub(r"image: .*", f"image: {image}", (HERE / file).read_text()))
    program = ["docker-compose"] if shutil.which("docker-compose") else ["docker", "compose"]
    secrets = {"TSUBAME_PASSWORD": PASSWORD, "TSUBAME_BUS_SECRET": "s" * 32}

    def compose(line: str) -> str:
        return run(*program, "-p", NAME, "-f", work / file, *line.split(), env=os.environ | secrets)

    try:
        compose("up --detach --wait")
        yield compose
    except Exception:
        print(compose("logs --tail 30"))
        raise
    finally:
        compose("down --volumes")


def check_compose(image: str, work: Path) -> None:
    with project("compose.yaml", image, work) as compose, writes(lambda: "127.0.0.1"):
        compose("down")
        compose("up --detach --wait")


def check_compose_group(image: str, work: Path) -> None:
    members: dict[str, str] = {}

    def primary() -> str:
        for ip in list(members):
            try:
                if found := re.search(r"address=([\d.]+)", Client(ip, port=26379).call("INFO")):
                    return found[1]
            except OSError:
                continue
        raise ConnectionError("no Sentinel port names a primary")

    with project("compose-group.yaml", image, work) as compose:

        def start_all() -> None:
            compose("up --detach --wait")
            names = compose("ps --quiet").split()
            members.clear()
            members.update({address(name): name for name in names})
            status = ["docker", "exec", names[0], "tsubame", "cluster", "status", "member-1:6379"]
            wait_for("a healthy group",
                     lambda: subprocess.run(status, capture_output=True).returncode == 0)

        start_all()
        with writes(primary) as writer:
            for action in ("stop", "kill"):
                docker(f"{action} {members.pop(primary())}")
                writer.verify()
                start_all()
            for action in ("down", "kill"):
                compose(action)
                wait_for("the members to exit", lambda: not compose("ps --quiet").strip())
                start_all()
                writer.verify()


def main() -> int:
    checks = {name.removeprefix("check_"): check for name, check in globals().items()
              if name.startswith("check_")}
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(checks):
        print(f"{__doc__}\nChecks: {' '.join(checks)}")
        return 2
    status = 0
    for name in sys.argv[2:] or checks:
        with tempfile.TemporaryDirectory(prefix="tsubame-") as work:
            try:
                checks[name](sys.argv[1], Path(work))
                print(f"ok: {name}", flush=True)
            except Exception:
                print(f"FAILED: {name}: {traceback.format_exc()}", flush=True)
                status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
