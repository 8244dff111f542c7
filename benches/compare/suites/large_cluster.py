"""Measures the cluster bus with 100 nodes, beside Valkey."""

import itertools
import time
from contextlib import ExitStack

from .. import TSUBAME
from ..resp import encode
from ..server import Product, Server, free_port, wait_until
from ..session import Session
from .cluster import SLOTS
from .suite import Suite

NODES = 100
TOPOLOGY_NODES = 30
ZONES = 3
NODE_TIMEOUT_MS = 15_000
IDLE_SECONDS = 30
REQUESTS = 2000
WAIT_SECONDS = 300

LIFE_CELL = f"{NODES} nodes"
TOPOLOGY_CELLS = {f"CLUSTER {name}, {TOPOLOGY_NODES} nodes": name
                  for name in ("SHARDS", "SLOTS", "NODES")}


class Cluster:
    """Node `i` of the second half replicates node `i` of the first half, from the next zone."""

    def __init__(self, stack: ExitStack, session: Session, product: Product, size: int):
        self.name, self.shards = product.name, max(ZONES, session.count(size) // 2)
        self.zones = [(shard + copy) % ZONES for copy in (0, 1) for shard in range(self.shards)]
        self.nodes: list[Server] = []
        self.bus_ports = []
        for zone in self.zones:
            self.bus_ports.append(free_port())
            node = Server(product.with_options(
                "--cluster-enabled", "yes", "--cluster-port", self.bus_ports[-1],
                "--cluster-node-timeout", max(1000, round(session.seconds(NODE_TIMEOUT_MS))),
                "--availability-zone", zone, "--repl-diskless-sync-delay", 0),
                next(port for port in iter(free_port, None) if port != self.bus_ports[-1]))
            stack.callback(node.stop)
            self.nodes.append(node)
            wait_until(node.try_connect, f"{node.name} to start")
        # The data is disposable, and a graceful shutdown would wait for the other nodes.
        for node in self.nodes:
            stack.callback(node.process.kill)

    def form(self) -> None:
        """Performs the steps of `redis-cli --cluster create`."""
        primaries, replicas = self.nodes[:self.shards], self.nodes[self.shards:]
        for index, node in enumerate(primaries):
            first, end = SLOTS * index // self.shards, SLOTS * (index + 1) // self.shards
            node.connection.call("CLUSTER", "ADDSLOTSRANGE", first, end - 1)
        for epoch, node in enumerate(self.nodes, 1):
            node.connection.call("CLUSTER", "SET-CONFIG-EPOCH", epoch)
        seed = ("127.0.0.1", self.nodes[0].port, self.bus_ports[0])
        for node in self.nodes[1:]:
            node.connection.call("CLUSTER", "MEET", *seed)
        self.wait_for_all(is_serving, "serve")
        for primary, replica in zip(primaries, replicas):
            primary_id = primary.connection.call("CLUSTER", "MYID")
            replica.connection.call("CLUSTER", "REPLICATE", primary_id)
        self.wait_for_all(lambda node: view(node).count(b"slave") == self.shards, "know all roles")
        self.wait_for_all(is_linked, "synchronize")

    def lose_zone(self) -> None:
        """Kills the nodes of one zone, and waits until all others serve from new primaries."""
        for node in itertools.compress(self.nodes, (zone == 0 for zone in self.zones)):
            node.process.kill()
        replicas_left = self.shards - self.zones[:self.shards].count(0)
        self.nodes = list(itertools.compress(self.nodes, self.zones))
        self.wait_for_all(
            lambda node: view(node).count(b"slave") == replicas_left and is_serving(node),
            "recover")

    def wait_for_all(self, condition, goal: str) -> None:
        for node in self.nodes:
            wait_until(lambda: condition(node), f"the {self.name} nodes to {goal}", WAIT_SECONDS)

    def totals(self) -> tuple[float, int]:
        """Returns the CPU time of all nodes, and the bytes that they have sent on the bus."""
        return (sum(node.cpu_seconds() for node in self.nodes),
                sum(int(node.connection.info("CLUSTER", "INFO")["cluster_stats_bytes_sent"])
                    for node in self.nodes))


def view(node: Server) -> bytes:
    return node.connection.call("CLUSTER", "NODES")


def is_serving(node: Server) -> bool:
    return node.connection.info("CLUSTER", "INFO")["cluster_state"] == "ok"


def is_linked(node: Server) -> bool:
    return node.connection.info("INFO", "replication").get("master_link_status") != "down"


def duration(action) -> float:
    started = time.monotonic()
    action()
    return time.monotonic() - started


def measure_life(session: Session, product: Product) -> dict[str, float]:
    with ExitStack() as stack:
        cluster = Cluster(stack, session, product, NODES)
        form_seconds = duration(cluster.form)
        seconds = session.seconds(IDLE_SECONDS)
        time.sleep(seconds / 3)
        before = cluster.totals()
        time.sleep(seconds)
        cpu, sent = ((end - start) / seconds / len(cluster.nodes)
                     for start, end in zip(before, cluster.totals()))
        return {"form_seconds": form_seconds, "idle_percent": cpu * 100, "bus_kb": sent / 1000,
                "recovery_seconds": duration(cluster.lose_zone)}


def measure_command(node: Server, subcommand: str, count: int) -> dict[str, float]:
    depth, before = 10, node.cpu_seconds()
    for _ in range(count // depth):
        node.connection.send(encode(["CLUSTER", subcommand]) * depth + encode(["PING"]))
        node.connection.discard_until_pong()
    return {"cpu_us": (node.cpu_seconds() - before) / count * 1e6}


def run(session: Session) -> None:
    # Redis does not count the bytes on its bus.
    products = [product for product in session.products if product.name in (TSUBAME, "Valkey")]
    if session.wants(LIFE_CELL):
        with session.reporting_failure(LIFE_CELL):
            session.alternate(LIFE_CELL, products, lambda product: measure_life(session, product))
    if not (cells := list(filter(session.wants, TOPOLOGY_CELLS))):
        return
    with ExitStack() as stack:
        clusters = [Cluster(stack, session, product, TOPOLOGY_NODES) for product in products]
        for cluster in clusters:
            cluster.form()
        for cell in cells:
            session.alternate(cell, clusters, lambda cluster: measure_command(
                cluster.nodes[0], TOPOLOGY_CELLS[cell], session.count(REQUESTS)))


SUITE = Suite(
    "Large cluster",
    f"{NODES // 2} primaries with one replica each run on the same machine, in {ZONES} zones, with "
    f"the default `cluster-node-timeout` of {NODE_TIMEOUT_MS // 1000} s. The cluster is formed with "
    "the commands of `redis-cli --cluster create`, until every node serves and knows all roles. It "
    f"is then observed for {IDLE_SECONDS} s without clients. Finally, the nodes of one zone are "
    "killed. The recovery includes the node timeout, and ends when all other nodes serve again.",
    run)
