"""Measures a cluster of three primaries, with `tsubame-bench`."""

from contextlib import ExitStack
from dataclasses import dataclass

from .. import generators
from ..server import Product, Server, free_port, running, wait_until
from ..session import Session
from .suite import Suite

PRIMARIES = 3
SLOTS = 16384
KEYS = 100_000
SECONDS = 0.7

CELLS = {
    "Cluster GET and SET, 64 tasks": ("--tasks", 64),
    "Cluster GET and SET, 64 tasks, batches of 16": ("--tasks", 64, "--batch", 16),
}


@dataclass
class Cluster:
    name: str
    nodes: list[Server]

    def is_ready(self) -> bool:
        states = [node.connection.info("CLUSTER", "INFO")["cluster_state"] for node in self.nodes]
        return set(states) == {"ok"}


def run(session: Session) -> None:
    if not (cells := [cell for cell in CELLS if session.wants(cell)]):
        return

    def send_load(cluster: Cluster, seconds: float, *options) -> tuple[int, float]:
        report = generators.tsubame_bench(
            session, cluster.nodes[0], seconds,
            "--mode", "cluster", "--keys", session.count(KEYS), "--connections", 4, *options)
        return report["all"]["count"], report["seconds"]

    with ExitStack() as stack:
        clusters = [start_cluster(stack, product) for product in session.products]
        for cluster in clusters:
            wait_until(cluster.is_ready, f"the {cluster.name} cluster to form")
            send_load(cluster, SECONDS / 4, "--fill")
        for cell in cells:
            session.alternate(cell, clusters, lambda cluster: generators.rates(
                cluster.nodes, lambda: send_load(cluster, SECONDS, *CELLS[cell])))


def start_cluster(stack: ExitStack, product: Product) -> Cluster:
    nodes = []
    for index in range(PRIMARIES):
        bus_port = free_port()
        options = ("--cluster-enabled", "yes", "--cluster-port", bus_port)
        [node] = stack.enter_context(running([product.with_options(*options)]))
        first, end = SLOTS * index // PRIMARIES, SLOTS * (index + 1) // PRIMARIES
        node.connection.call("CLUSTER", "ADDSLOTSRANGE", first, end - 1)
        node.connection.call("CLUSTER", "SET-CONFIG-EPOCH", index + 1)
        for other in nodes:
            other.connection.call("CLUSTER", "MEET", "127.0.0.1", node.port, bus_port)
        nodes.append(node)
    return Cluster(product.name, nodes)


SUITE = Suite(
    "Cluster",
    f"{PRIMARIES} primaries without replicas run on the same machine. The tasks of `tsubame-bench` "
    "share four connections per node and mix `GET` and `SET` 9 to 1. The CPU time is that of all "
    "nodes.",
    run, uses_tsubame_bench=True)
