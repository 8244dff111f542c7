"""Starts each kind of deployment with replicas and an AOF, and waits until all copies are ready.

Each function in DEPLOYMENTS returns the servers, and the ports that a client connects to.
"""

import subprocess
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import topology
from topology import HOST, Server, Topology, wait_until

OPTIONS = ("--threads", "2", "--appendonly", "yes", "--repl-diskless-sync-delay", "0")


def pair(stack: ExitStack, binary: Path) -> tuple[Topology, list[int]]:
    topology.kill_at_exit(stack, primary := Server(binary, *OPTIONS))
    replica = Server(binary, *OPTIONS, "--replicaof", f"{HOST} {primary.port}")
    topology.kill_at_exit(stack, replica)
    return synchronized([primary, replica], 1), [primary.port, replica.port]


def group(stack: ExitStack, binary: Path) -> tuple[Topology, list[int]]:
    servers, sentinel_ports = topology.group(stack, binary, *OPTIONS)
    wait_until_healthy(binary, servers[0])
    return synchronized(servers, 2), sentinel_ports[:1]


def cluster(consistency: str, stack: ExitStack, binary: Path) -> tuple[Topology, list[int]]:
    servers = topology.cluster(binary, "redis-cli", nodes=6, replicas=1, node_timeout_ms=15_000,
                               options=(*OPTIONS, "--cluster-consistency", consistency)).servers
    topology.kill_at_exit(stack, *servers)
    wait_until_healthy(binary, servers[0])
    return synchronized(servers, 3), [servers[0].port]


def wait_until_healthy(binary: Path, server: Server) -> None:
    status = [binary, "cluster", "status", f"{HOST}:{server.port}"]
    wait_until("the status is healthy",
               lambda: b"is healthy" in subprocess.run(status, capture_output=True).stdout, 0.2)


def synchronized(servers: list[Server], replicas: int) -> Topology:
    def is_ready() -> bool:
        info = "".join(topology.command(server.port, "INFO") for server in servers)
        return (info.count("state=online") == info.count("master_link_status:up") == replicas
                and "aof_rewrite_in_progress:1" not in info and "aof_rewrite_scheduled:1" not in info)

    wait_until("each replica has an AOF", is_ready)
    return Topology(servers)


# The mode of the client program, and the function that starts the servers.
DEPLOYMENTS = {
    "primary and replica": ("replicated", pair),
    "group": ("sentinel", group),
    "cluster": ("cluster", partial(cluster, "async")),
    "strong cluster": ("cluster", partial(cluster, "strong")),
}
