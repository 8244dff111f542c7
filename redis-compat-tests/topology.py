"""Starts servers for the compatibility tests: one node, or a cluster created with redis-cli.

This module is independent of the client programs. It stops every server that it starts, by PID, and removes
its directory. If a server crashes, the end of its log is reported. Stopping a server fails if it has logged
a protocol error on a link to another node, because no test here provokes one.
"""

from __future__ import annotations

import os
import random
import shutil
import socket
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

HOST = "127.0.0.1"
CLUSTER_BUS_OFFSET = 10_000
TIMEOUT_SECONDS = 60
PROTOCOL_ERROR = "Protocol error on the link"


class TopologyError(Exception):
    """A server did not start or logged a protocol error, or a cluster did not form."""


def wait_until(what: str, condition, interval: float = 0.05, seconds: int = TIMEOUT_SECONDS) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise TopologyError(f"timed out after {seconds} s waiting until {what}")
        time.sleep(interval)


def free_port() -> int:
    """Returns a free port whose cluster bus port is also free. Both are below the ephemeral port range."""
    for _ in range(200):
        port = random.randrange(10_000, 22_000)
        try:
            for number in (port, port + CLUSTER_BUS_OFFSET):
                with socket.socket() as probe:
                    probe.bind((HOST, number))
            return port
        except OSError:
            continue
    raise TopologyError("no free port found")


def command(port: int, *args: str, timeout: float = 60.0, host: str = HOST) -> str:
    """Sends one command on a new connection, without any client library, and returns the raw reply."""
    with socket.create_connection((host, port), timeout=timeout) as conn:
        request = b"*%d\r\n" % len(args)
        for arg in args:
            data = arg.encode()
            request += b"$%d\r\n%s\r\n" % (len(data), data)
        conn.sendall(request)
        reply = conn.makefile("rb")
        line = reply.readline()
        if line[:1] in b"$=":
            size = int(line[1:])
            return "" if size < 0 else reply.read(size + 2)[:-2].decode("utf-8", "replace")
        return line.strip().decode("utf-8", "replace")


class Server:
    """A server process with its own temporary directory."""

    def __init__(self, binary: Path, *options: str, host: str = HOST, port: int | None = None,
                 launcher: tuple[str, ...] = ()):
        self.host, self.port = host, port or free_port()
        self.directory = Path(tempfile.mkdtemp(prefix="compat-"))
        self.log = self.directory / "server.log"
        self.arguments = [*launcher, str(binary), "--port", str(self.port), "--bind", host, "--dir", str(self.directory)]
        self.arguments += ["--save", "", "--daemonize", "no", *options]
        self.start()

    def start(self) -> None:
        with self.log.open("ab") as out:
            self.process = subprocess.Popen(
                self.arguments, stdin=subprocess.DEVNULL, stdout=out, stderr=subprocess.STDOUT, cwd=self.directory
            )
        self._wait_until_ready()

    def kill(self) -> None:
        """Kills the process with SIGKILL. It can be started again."""
        self.process.kill()
        self.process.wait()

    def _wait_until_ready(self) -> None:
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline:
            if self.process.poll() is not None:
                break
            try:
                if command(self.port, "PING", host=self.host) == "+PONG":
                    return
            except OSError:
                pass
            time.sleep(0.02)
        tail = self.tail()
        self.stop()
        raise TopologyError(f"the server on port {self.port} did not answer PING; end of its log:\n{tail}")

    def tail(self, lines: int = 20) -> str:
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:])

    def has_exited(self) -> bool:
        """Returns True if the process has exited."""
        return self.process.poll() is not None

    def stop(self) -> None:
        if self.process.poll() is None:
            self.process.terminate()
            try:
                self.process.wait(5)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()
        lines = self.log.read_text(errors="replace").splitlines() if self.log.exists() else []
        shutil.rmtree(self.directory, ignore_errors=True)
        if errors := [line for line in lines if PROTOCOL_ERROR in line]:
            raise TopologyError(f"the server {self.host}:{self.port} logged {len(errors)} "
                                f"protocol error(s); the first:\n{errors[0]}")


class Topology:
    """The servers that a client program connects to."""

    def __init__(self, servers: list[Server]):
        self.servers = servers

    @property
    def port(self) -> int:
        return self.servers[0].port

    def reset(self) -> None:
        """Removes the keys, scripts, functions and statistics of the previous program."""
        for server in self.servers:
            for args in (["FLUSHALL"], ["SCRIPT", "FLUSH"], ["FUNCTION", "FLUSH"], ["CONFIG", "RESETSTAT"]):
                command(server.port, *args)

    def crash_reports(self) -> list[str]:
        return [f"the server on port {s.port} died; end of its log:\n{s.tail()}" for s in self.servers if s.has_exited()]

    def stop(self) -> None:
        with ExitStack() as stack:
            for server in reversed(self.servers):
                stack.callback(server.stop)


def single(binary: Path, options: tuple[str, ...] = ()) -> Topology:
    return Topology([Server(binary, *options)])


def group(stack: ExitStack, binary: Path, *options: str) -> tuple[list[Server], list[int]]:
    """Starts the replication group `mymaster`. Returns its three members and their Sentinel ports."""
    ports: set[int] = set()
    while len(ports) < 6:
        ports.add(free_port())
    servers, sentinel_ports = [], [ports.pop() for _ in range(3)]
    members = ",".join(f"{HOST}:{port}" for port in ports)
    for port, sentinel_port in zip(ports, sentinel_ports):
        servers.append(Server(binary, *options, "--group-name", "mymaster", "--group-members", members,
                              "--sentinel-port", str(sentinel_port),
                              "--cluster-bus-secret", "compat-tests", port=port))
        kill_at_exit(stack, servers[-1])
    return servers, sentinel_ports


def kill_at_exit(stack: ExitStack, *servers: Server) -> None:
    """A graceful shutdown would wait for the other nodes."""
    for server in servers:
        stack.callback(server.stop)
        stack.callback(server.kill)


def cluster(binary: Path, redis_cli: str, nodes: int = 3, replicas: int = 0, node_timeout_ms: int = 5000,
            options: tuple[str, ...] = ()) -> Topology:
    """Starts the nodes, then creates and checks the cluster with redis-cli. `replicas` is per primary."""
    servers: list[Server] = []
    try:
        for _ in range(nodes):
            servers.append(
                Server(binary, "--cluster-enabled", "yes", "--cluster-config-file", "nodes.conf",
                       "--cluster-node-timeout", str(node_timeout_ms), *options)
            )
        addresses = [f"{HOST}:{server.port}" for server in servers]
        run_redis_cli(redis_cli, ["--cluster", "create", *addresses, "--cluster-replicas", str(replicas), "--cluster-yes"])
        wait_for_cluster(servers, nodes // (replicas + 1))
        run_redis_cli(redis_cli, ["--cluster", "check", addresses[0]])
    except BaseException:
        Topology(servers).stop()
        raise
    return Topology(servers)


def run_redis_cli(redis_cli: str, arguments: list[str]) -> str:
    done = subprocess.run(
        [redis_cli, *arguments], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300
    )
    if done.returncode != 0:
        raise TopologyError(f"redis-cli {' '.join(arguments)} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def wait_for_cluster(servers: list[Server], primaries: int) -> None:
    """Waits until every node reports the cluster as ok, with all nodes and `primaries` slot owners."""
    deadline = time.monotonic() + 60
    wanted = ("cluster_state:ok", f"cluster_known_nodes:{len(servers)}", f"cluster_size:{primaries}")
    while time.monotonic() < deadline:
        infos = [command(server.port, "CLUSTER", "INFO") for server in servers]
        if all(all(field in info for field in wanted) for info in infos):
            return
        time.sleep(0.05)
    raise TopologyError(f"the cluster is not ok after 60 s; the first node reports:\n{infos[0]}")


def which(name: str) -> str | None:
    return shutil.which(name, path=os.environ.get("PATH"))
