"""Measures the failovers of a replication group, beside Valkey with Sentinel."""

import itertools
import random
import signal
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from pathlib import Path

from .. import TSUBAME, BenchError
from ..resp import Connection
from ..server import Product, Server, free_port, wait_until
from ..session import Session
from .strong import is_in_sync
from .suite import Suite

NODES = 3
GROUP = "mymaster"
NODE_TIMEOUT_MS = 1000
# After a split vote, Sentinel waits twice this long. The default of three minutes would make one
# such round decide the result.
FAILOVER_TIMEOUT_MS = 3000
CLIENT_TIMEOUT_MS = 100
WRITE_INTERVAL_MS = 1
# The clients continue for this long on the new primary, so that a second stall is measured too.
TAIL_SECONDS = 0.5


@dataclass
class Deployment:
    primary: Server
    sentinel_ports: list[int]


class Writer(threading.Thread):
    """Adds numbers to a set. After an error, it asks the next sentinel for the primary."""

    def __init__(self, key: str, sentinel_ports: list[int], timeout: float | None):
        super().__init__(daemon=True)
        self.key, self.timeout = key, timeout
        self.sentinel_ports = itertools.cycle(sentinel_ports)
        # The time of each acknowledgement. Its index is the number that was written.
        self.acknowledged: list[float] = []
        # The port that sent the latest acknowledgement.
        self.port = None
        self.stopping = threading.Event()

    def run(self) -> None:
        while not self.stopping.wait(WRITE_INTERVAL_MS / 1000):
            with suppress(BenchError, OSError):
                self.write_to(find_primary(next(self.sentinel_ports), self.timeout))

    def write_to(self, port: int) -> None:
        with closing(Connection(port, self.timeout)) as connection:
            while not self.stopping.is_set():
                connection.call("SADD", self.key, len(self.acknowledged))
                self.acknowledged.append(time.monotonic())
                self.port = port
                time.sleep(WRITE_INTERVAL_MS / 1000)

    def longest_pause(self, since: float) -> float:
        return max(end - start for start, end in itertools.pairwise(self.acknowledged)
                   if end > since)

    def count_lost(self, primary: Connection) -> int:
        stored = set(map(int, primary.call("SMEMBERS", self.key)))
        return len(set(range(len(self.acknowledged))) - stored)


def kill(deployment: Deployment, _: Writer) -> None:
    deployment.primary.process.kill()


def freeze(deployment: Deployment, writer: Writer) -> None:
    deployment.primary.process.send_signal(signal.SIGSTOP)
    try:
        wait_until(lambda: writer.port != deployment.primary.port, "writes to resume")
    finally:
        deployment.primary.process.send_signal(signal.SIGCONT)


def fail_over(*options: str) -> Callable[[Deployment, Writer], None]:
    def request(deployment: Deployment, _: Writer) -> None:
        ask(deployment.sentinel_ports[0], "SENTINEL", "FAILOVER", GROUP, *options)

    return request


# The fault and the metrics of each cell. In a plain failover, Valkey's old primary continues to
# acknowledge writes, so the pause between acknowledgements is not its outage.
CELLS = {
    "kill -9 of the primary": (kill, ("outage_ms", "lost_writes")),
    "SIGSTOP of the primary": (freeze, ("outage_ms", "lost_writes")),
    "SENTINEL FAILOVER COORDINATED": (fail_over("COORDINATED"), ("outage_ms", "lost_writes")),
    "SENTINEL FAILOVER": (fail_over(), ("lost_writes",)),
}


def run(session: Session) -> None:
    # Redis has no coordinated failover.
    products = [product for product in session.products if product.name in (TSUBAME, "Valkey")]
    for cell in filter(session.wants, CELLS):
        with session.reporting_failure(cell):
            session.alternate(cell, products, lambda product: measure(product, *CELLS[cell]))


def measure(product: Product, fault: Callable, keys: tuple[str, ...]) -> dict[str, float]:
    with ExitStack() as stack:
        deployment = (start_group if product.name == TSUBAME else start_sentinels)(stack, product)
        retrying = Writer("retrying", deployment.sentinel_ports, CLIENT_TIMEOUT_MS / 1000)
        writers = [retrying, Writer("waiting", deployment.sentinel_ports, None)]
        for writer in writers:
            stack.callback(writer.stopping.set)
            writer.start()
        old = deployment.primary.port
        wait_until(lambda: all(writer.port == old for writer in writers), "the first writes")
        # The fault must not be in step with the heartbeats.
        time.sleep(random.uniform(0, NODE_TIMEOUT_MS / 1000))
        started = time.monotonic()
        fault(deployment, retrying)
        wait_until(lambda: retrying.port != old and len({writer.port for writer in writers}) == 1,
                   "both clients to write to the new primary")
        time.sleep(TAIL_SECONDS)
        stopped = time.monotonic()
        wait_until(lambda: retrying.acknowledged[-1] > stopped, "a last write")
        for writer in writers:
            writer.stopping.set()
        wait_until(lambda: not any(writer.is_alive() for writer in writers), "the clients to stop")
        with closing(Connection(retrying.port)) as primary:
            figures = {"outage_ms": retrying.longest_pause(started) * 1000,
                       "lost_writes": sum(writer.count_lost(primary) for writer in writers)}
        return {key: figures[key] for key in keys}


def start_group(stack: ExitStack, product: Product) -> Deployment:
    ports = [(free_port(), free_port(), free_port()) for _ in range(NODES)]
    members = ",".join(f"127.0.0.1:{port}@{bus_port}" for port, bus_port, _ in ports)
    nodes = [start(stack, product.with_options(
        "--cluster-port", bus_port, "--sentinel-port", sentinel_port,
        "--group-name", GROUP, "--group-members", members, "--cluster-bus-secret", "benchmark",
        "--cluster-node-timeout", NODE_TIMEOUT_MS), port)
        for port, bus_port, sentinel_port in ports]
    sentinel_ports = [sentinel_port for *_, sentinel_port in ports]
    wait_until(lambda: all(map(is_in_sync, nodes)) and all(map(knows_all, sentinel_ports)),
               "the group to form")
    primary_port = find_primary(sentinel_ports[0], None)
    return Deployment(next(node for node in nodes if node.port == primary_port), sentinel_ports)


def start_sentinels(stack: ExitStack, product: Product) -> Deployment:
    node = product.with_options("--repl-diskless-sync-delay", 0)
    primary = start(stack, node)
    for _ in range(NODES - 1):
        start(stack, node.with_options("--replicaof", "127.0.0.1", primary.port))
    primary.connection.call("SET", "probe", 1)
    if primary.connection.call("WAIT", NODES - 1, 30_000) != NODES - 1:
        raise BenchError(f"the replicas of {product.name} did not catch up")
    sentinel_ports = []
    for number in range(NODES):
        config = Path(primary.directory.name, f"sentinel-{number}.conf")
        config.write_text(f"sentinel monitor {GROUP} 127.0.0.1 {primary.port} {NODES // 2 + 1}\n"
                          f"sentinel down-after-milliseconds {GROUP} {NODE_TIMEOUT_MS}\n"
                          f"sentinel failover-timeout {GROUP} {FAILOVER_TIMEOUT_MS}\n")
        sentinel = Product(product.name, product.program, ("--sentinel",), config_file=config)
        sentinel_ports.append(start(stack, sentinel).port)
    wait_until(lambda: all(map(knows_all, sentinel_ports)), "the sentinels to meet")
    return Deployment(primary, sentinel_ports)


def start(stack: ExitStack, product: Product, port: int | None = None) -> Server:
    server = Server(product, port)
    stack.callback(server.stop)
    # The data is disposable, and a graceful shutdown would wait for the other nodes.
    stack.callback(server.process.kill)
    wait_until(server.try_connect, f"{server.name} to start")
    return server


def knows_all(sentinel_port: int) -> bool:
    """Returns whether a sentinel reports all replicas and all other sentinels as healthy."""
    def count_healthy(subcommand: str, flags: bytes) -> int:
        entries = ask(sentinel_port, "SENTINEL", subcommand, GROUP)
        return sum(entry[entry.index(b"flags") + 1] == flags for entry in entries)

    try:
        return (count_healthy("REPLICAS", b"slave") == NODES - 1
                and count_healthy("SENTINELS", b"sentinel") == NODES - 1)
    except (BenchError, ConnectionError):
        return False


def find_primary(sentinel_port: int, timeout: float | None) -> int:
    address = ask(sentinel_port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", GROUP, timeout=timeout)
    if not address:
        raise BenchError("the sentinel knows no primary")
    return int(address[1])


def ask(port: int, *command, **options):
    with closing(Connection(port, **options)) as connection:
        return connection.call(*command)


SUITE = Suite(
    "Failover with Sentinel clients",
    "A [replication group](replication-groups.md) of three nodes runs beside a Valkey primary with "
    "two replicas and three Sentinels. `cluster-node-timeout` and `down-after-milliseconds` are "
    f"{NODE_TIMEOUT_MS} ms, and Sentinel's `failover-timeout` is {FAILOVER_TIMEOUT_MS} ms. Each "
    "round starts new processes. A fault also stops the Sentinel port of Tsubame's primary, but "
    "none of Valkey's Sentinels. Two clients each send one write at a time, with a pause of "
    f"{WRITE_INTERVAL_MS} ms. After an error, a client asks the next sentinel for the primary and "
    f"retries. One client has a timeout of {CLIENT_TIMEOUT_MS} ms, and the outage is its longest "
    "interval between two acknowledgements. The other has no timeout, which is the default of "
    "several libraries. A stopped primary is resumed when the first client has left it. The lost "
    "writes are those of both clients. In a plain `SENTINEL FAILOVER`, Valkey's old primary "
    "continues to acknowledge writes, so there is no outage to compare.",
    run)
