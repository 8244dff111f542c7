"""Measures strong consistency on one shard with two replicas."""

import time
from contextlib import ExitStack

from .. import ASYNC, BenchError, etcd, generators, resp, tools
from ..server import Product, Server, free_port, running, wait_until
from ..session import Session
from .cluster import SLOTS, Cluster
from .suite import Suite

NODES = 3
CLIENTS = 64
KEYS = 100_000
VALUE = "x" * 16
SECONDS = 2
ETCD_REQUESTS = 20_000
NODE_TIMEOUT_MS = 3000
GENERATOR = generators.go_program("strong")

WAIT = "Valkey with WAIT 2"
# The cells of each baseline, with the options of the load generator.
CELLS = {
    ASYNC: {
        "Strong SET, depth 16": ("-depth", 16),
        "Strong GET, depth 1": ("-get",),
        "Strong GET, depth 16": ("-get", "-depth", 16),
    },
    WAIT: {
        "Strong SET against WAIT, depth 1": (),
        "Strong SET against WAIT, depth 16": ("-depth", 16),
    },
}
FSYNC = "Strong SET with fsync, depth 1"
FAILOVER = "Write outage after kill -9 of the primary"


def run(session: Session) -> None:
    generators.build_go("strong")
    strong = session.tsubame.with_options("--cluster-consistency", "strong")
    baselines = [session.tsubame.with_options(name=ASYNC)]
    baselines += [peer.with_options(name=WAIT) for peer in session.peers if peer.name == "Valkey"]
    for baseline in baselines:
        compare_in_memory(session, strong, baseline)
    if session.wants(FSYNC):
        compare_with_etcd(session, strong)
    if session.wants(FAILOVER):
        session.alternate(FAILOVER, [strong], measure_failover)


def compare_in_memory(session: Session, strong: Product, baseline: Product) -> None:
    if not (cells := list(filter(session.wants, CELLS[baseline.name]))):
        return
    keys = session.count(KEYS)
    with ExitStack() as stack:
        shards = [start_shard(stack, product) for product in (strong, baseline)]
        resp.load([shard.nodes[0].connection for shard in shards],
                  resp.encode_series(["SET", "key:{}".format, VALUE], keys))
        for cell in cells:
            options = ("-keys", keys, *CELLS[baseline.name][cell])
            session.alternate(cell, shards, lambda shard: measure(session, shard, *options))


def compare_with_etcd(session: Session, strong: Product) -> None:
    def measure_writes(cluster: Cluster) -> dict[str, float]:
        if cluster.name == strong.name:
            return measure(session, cluster)
        return generators.rates(cluster.nodes, lambda: etcd.put(
            cluster.nodes[0], "key:0", VALUE, CLIENTS, session.count(ETCD_REQUESTS)))

    program = not session.no_peers and tools.on_path("h2load") and tools.find_program(*tools.ETCD)
    with ExitStack() as stack:
        durable = strong.with_options("--appendonly", "yes", "--appendfsync", "always")
        clusters = [start_shard(stack, durable)]
        if program:
            version = tools.run(program, "--version").split()[2]
            clusters.append(Cluster(f"etcd {version}", etcd.start_cluster(stack, program, NODES)))
        elif not session.no_peers:
            session.results.add_skipped("etcd (etcd or h2load not found)")
        session.alternate(FSYNC, clusters, measure_writes)


def measure(session: Session, shard: Cluster, *options) -> dict[str, float]:
    def send_load() -> tuple[int, float]:
        count, seconds = tools.run(
            GENERATOR, "-address", f"127.0.0.1:{shard.nodes[0].port}", "-clients", CLIENTS,
            "-threads", generators.GENERATORS, "-duration", f"{session.seconds(SECONDS)}s",
            "-value", VALUE, f"-wait={shard.name == WAIT}", *options,
            timeout=generators.TIMEOUT_SECONDS).split()
        # Lagging replicas would use CPU time during the next measurement.
        wait_for_replicas(shard)
        return int(count), float(seconds)

    return generators.rates(shard.nodes, send_load)


def measure_failover(product: Product) -> dict[str, float]:
    with ExitStack() as stack:
        primary, *replicas = start_shard(stack, product).nodes
        started = time.monotonic()
        primary.process.kill()
        wait_until(lambda: any(succeeds(node, "SET", "probe", 1) for node in replicas),
                   "writes to resume")
        return {"seconds": time.monotonic() - started}


def start_shard(stack: ExitStack, product: Product) -> Cluster:
    """Starts a primary, which is the first node, and its replicas."""
    nodes = []
    for _ in range(NODES):
        bus_port = free_port()
        [node] = stack.enter_context(running([product.with_options(
            "--cluster-enabled", "yes", "--cluster-port", bus_port,
            "--cluster-node-timeout", NODE_TIMEOUT_MS, "--repl-diskless-sync-delay", 0)]))
        # The data is disposable, and a graceful shutdown would wait for the other nodes.
        stack.callback(node.process.kill)
        for other in nodes:
            other.connection.call("CLUSTER", "MEET", "127.0.0.1", node.port, bus_port)
        nodes.append(node)
    primary, shard = nodes[0].connection, Cluster(product.name, nodes)
    primary.call("CLUSTER", "ADDSLOTSRANGE", 0, SLOTS - 1)
    for node in nodes[1:]:
        wait_until(lambda: succeeds(node, "CLUSTER", "REPLICATE", primary.call("CLUSTER", "MYID")),
                   "the nodes to meet")
    wait_until(lambda: shard.is_ready() and all(map(is_in_sync, nodes)), f"{shard.name} to form")
    wait_for_replicas(shard)
    return shard


def is_in_sync(node: Server) -> bool:
    state = node.connection.info("INFO", "cluster_info").get("cluster_shard_state")
    return state in (None, "serving", "in-sync")


def wait_for_replicas(shard: Cluster) -> None:
    primary = shard.nodes[0].connection
    primary.call("SET", "probe", 1)
    if primary.call("WAIT", NODES - 1, 30_000) != NODES - 1:
        raise BenchError(f"the replicas of {shard.name} did not catch up")


def succeeds(node: Server, *command) -> bool:
    try:
        return node.connection.call(*command) == b"OK"
    except BenchError:
        return False


SUITE = Suite(
    "Strong consistency",
    f"One primary and two replicas run on the same machine and serve {CLIENTS} clients. The CPU "
    "time is that of all nodes. A `SET` and its `WAIT` are sent together and count as one request. "
    "With `appendfsync always`, the baseline is a three-node etcd, whose leader receives gRPC "
    "requests from `h2load`. In that comparison, all clients write the same key. The node timeout "
    f"is {NODE_TIMEOUT_MS} ms.",
    run)
