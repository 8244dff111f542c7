#!/usr/bin/env python3
"""Runs real Sentinel clients against a replication group while its primary fails.

All clients run at the same time. A client program is invoked as
    PROGRAM sentinel HOST,HOST,HOST SENTINEL_PORT
Each of its writers adds a number to its own set every 20 ms, and reports as described in faults.py.
CLIENT_TIMEOUT_MS gives the value for the timeouts that the library needs; 0 selects its defaults.

A fault lasts until every writer writes to the new primary. When the old primary is back in sync,
every acknowledged write must be present. Each round starts a new group and new clients, so its
first fault hits the sentinel that every client uses. The first round injects the faults in the
given order. Each later round starts with the next fault, and continues in a random order.
"""

from __future__ import annotations

import argparse
import os
import random
import signal
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import network
import run
import topology
from faults import Observer
from topology import TIMEOUT_SECONDS, wait_until

# The writers of each client program. A writer's name is also the key of its set.
WRITERS = {
    "redis-py": ["redis-py"],
    "ioredis": ["ioredis"],
    "node-redis": ["node-redis"],
    "go-redis-v9": ["go-redis"],
    "jedis": ["JedisSentineled", "JedisSentinelPool"],
    "lettuce": ["Lettuce", "Lettuce-MasterReplica"],
    "redisson": ["Redisson"],
    "redis-rs": ["redis-rs"],
    "bullmq": ["BullMQ"],
}
# This writer reports the jobs that it has added, and a worker adds their numbers to the set later.
JOBS = "BullMQ"
FAULTS = ["partition", "freeze", "kill", "unplug", "failover"]
NODES = 3
GROUP = "mymaster"
PORT, SENTINEL_PORT = 6379, 26379
NODE_TIMEOUT_MS = 3000
CLIENT_TIMEOUT_MS = 1000
# Nine programs, three of them in Java, start at once.
STARTUP_SECONDS = 300
# A writer has moved when the new primary has executed and acknowledged this many of its writes.
WRITES_MIN = 5


class Group:
    """A replication group with one host for each node. Each fault is a context manager."""

    def __init__(self, stack: ExitStack, binary: Path):
        self.network = network.Network(NODES)
        stack.callback(self.network.close)
        self.hosts: dict[topology.Server, network.Host] = {}
        members = ",".join(f"{host.address}:{PORT}" for host in self.network.hosts)
        for host in self.network.hosts:
            node = topology.Server(
                binary, "--group-name", GROUP, "--group-members", members, "--threads", "2",
                "--cluster-bus-secret", "compat-tests", "--protected-mode", "no",
                "--cluster-node-timeout", str(NODE_TIMEOUT_MS), "--repl-diskless-sync-delay", "0",
                host=host.address, port=PORT, launcher=host.launcher)
            topology.kill_at_exit(stack, node)
            self.hosts[node] = host
        self.nodes = list(self.hosts)

    def settle(self) -> topology.Server:
        """Waits until all nodes are in sync, and returns the primary."""
        states: dict[topology.Server, str] = {}

        def is_settled() -> bool:
            states.update((node, shard_state(node)) for node in self.nodes)
            return sorted(states.values()) == ["in-sync"] * (NODES - 1) + ["serving"]

        wait_until("all nodes are in sync", is_settled)
        return next(node for node in self.nodes if states[node] == "serving")

    def serving(self, old: topology.Server | None = None) -> topology.Server | None:
        """Returns the primary, unless it is `old`, which is not contacted."""
        others = (node for node in self.nodes if node is not old)
        return next((node for node in others if shard_state(node) == "serving"), None)

    @contextmanager
    def freeze(self, primary: topology.Server):
        """The kernel still accepts connections and acknowledges packets."""
        primary.process.send_signal(signal.SIGSTOP)
        yield
        primary.process.send_signal(signal.SIGCONT)

    @contextmanager
    def kill(self, primary: topology.Server):
        primary.kill()
        yield
        primary.start()

    @contextmanager
    def partition(self, primary: topology.Server):
        """The clients still reach the primary and its Sentinel port, but the other nodes do not."""
        self.network.partition(self.hosts[primary], self.network.hosts)
        yield
        self.network.heal()

    @contextmanager
    def unplug(self, primary: topology.Server):
        """Neither the clients nor the other nodes reach the primary."""
        self.network.partition(self.hosts[primary], [self.network.local, *self.network.hosts])
        yield
        self.network.heal()

    @contextmanager
    def failover(self, primary: topology.Server):
        reply = topology.command(SENTINEL_PORT, "SENTINEL", "FAILOVER", GROUP, host=primary.host)
        if reply != "+OK":
            raise topology.TopologyError(f"SENTINEL FAILOVER failed: {reply}")
        yield


def call(node: topology.Server, *args: str) -> str | None:
    """Returns None if the node cannot answer now. A node closes connections when its role changes."""
    try:
        reply = topology.command(node.port, *args, host=node.host)
    except (ConnectionError, ValueError):
        return None
    return None if reply.startswith("-") else reply


def shard_state(node: topology.Server) -> str:
    if node.has_exited():
        raise topology.TopologyError(f"the node {node.host} died")
    fields = (call(node, "INFO", "cluster_info") or "").partition("cluster_shard_state:")[2].split()
    return fields[0] if fields else "unknown"


class Writer:
    def __init__(self, key: str, observer: Observer):
        self.key, self.observer = key, observer
        self.acknowledged = observer.acknowledged[key]

    def progress(self, node: topology.Server) -> tuple[int, int] | None:
        """Returns the number of writes that the node has, and the number of acknowledgements."""
        if self.observer.process.poll() is not None:
            raise topology.TopologyError(f"the program of {self.key} exited")
        reply = call(node, "SCARD", self.key)
        return (int(reply[1:]), len(self.acknowledged)) if reply else None

    def check_writes(self, group: Group) -> None:
        script = "return table.concat(redis.call('SMEMBERS', KEYS[1]), ' ')"
        missing = self.acknowledged.copy()

        def is_checked() -> bool:
            primary = group.serving()
            reply = primary and call(primary, "EVAL", script, "1", self.key)
            missing.difference_update((reply or "").split())
            return reply is not None and not (self.key == JOBS and missing)

        try:
            wait_until(f"the writes of {self.key} are checked", is_checked)
        finally:
            if missing:
                print(f"{self.key} misses {sorted(missing, key=int)[:20]}", flush=True)
        if missing:
            raise topology.TopologyError(f"{self.key} lost {len(missing)} acknowledged writes")


def wait_for_writers(group: Group, writers: list[Writer], old: topology.Server | None,
                     limit: int = TIMEOUT_SECONDS) -> dict[str, float]:
    """Waits until all writers write to a primary other than `old`. Returns the seconds for each."""
    started = time.monotonic()
    before: dict[str, tuple[int, int]] = {}
    seconds: dict[str, float] = {}

    def have_moved() -> bool:
        primary = group.serving(old)
        for writer in writers:
            if primary and writer.key not in seconds and (now := writer.progress(primary)):
                first = before.setdefault(writer.key, now)
                if min(now[0] - first[0], now[1] - first[1]) >= WRITES_MIN:
                    seconds[writer.key] = time.monotonic() - started
        return len(seconds) == len(writers)

    try:
        wait_until("all clients write to the primary", have_moved, interval=0.2, seconds=limit)
    except topology.TopologyError as problem:
        late = ", ".join(writer.key for writer in writers if writer.key not in seconds)
        moved = ", ".join(f"{key} {value:.1f} s" for key, value in seconds.items())
        raise topology.TopologyError(f"{problem}\nnot writing: {late}\nwriting after: {moved}") from None
    return seconds


def inject(group: Group, writers: list[Writer], faults: list[str]) -> None:
    columns = []
    for fault in faults:
        print(f"fault: {fault}", flush=True)
        old = group.settle()
        with getattr(group, fault)(old):
            columns.append(wait_for_writers(group, writers, old))
        group.settle()
        # The return of the old primary must not draw a client back to it.
        wait_for_writers(group, writers, None)
        for writer in writers:
            writer.check_writes(group)
    run.print_table([["seconds until moved", *faults, "writes so far"]] + [
        [writer.key, *(f"{column[writer.key]:.1f}" for column in columns), str(len(writer.acknowledged))]
        for writer in writers])


def run_round(ready: list[tuple[run.Client, Path]], binary: Path, faults: list[str]) -> bool:
    with ExitStack() as stack:
        group = Group(stack, binary)
        observers: list[Observer] = []
        logs = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="compat-")))
        try:
            primary = group.settle()
            hosts = ",".join(node.host for node in sorted(group.nodes, key=lambda node: node is not primary))
            for client, directory in ready:
                with (logs / client.name).open("w") as log:
                    observers.append(Observer(client, directory, SENTINEL_PORT, "sentinel", hosts, log.fileno()))
                stack.callback(observers[-1].process.kill)
            writers = [Writer(key, observer) for observer in observers for key in WRITERS[observer.name]]
            wait_for_writers(group, writers, None, STARTUP_SECONDS)
            inject(group, writers, faults)
            return True
        except (topology.TopologyError, OSError) as problem:
            for node in group.nodes:
                print(f"end of the log of {node.host}:\n{node.tail(30)}")
            for observer in observers:
                for error, count in observer.errors.copy().most_common(4):
                    print(f"{observer.name}: {count} × {error}")
                for line in (logs / observer.name).read_text(errors="replace").splitlines()[-10:]:
                    print(f"{observer.name}: {line[:200]}")
            print(f"error: {problem}", flush=True)
            return False


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", type=Path, required=True)
    parser.add_argument("--rounds", type=int, default=os.environ.get("TSUBAME_SENTINEL_ROUNDS", "1"),
                        help="default: TSUBAME_SENTINEL_ROUNDS, or 1")
    parser.add_argument("--seed", type=int, default=random.randrange(2**32))
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS)
    parser.add_argument("--client-timeout", type=int, default=CLIENT_TIMEOUT_MS, metavar="MS",
                        help="0 selects the defaults of the libraries")
    parser.add_argument("--only", default=",".join(WRITERS), help="comma-separated client names")
    parser.add_argument("--cache", type=Path, default=run.default_cache())
    parser.add_argument("--in-namespace", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    wanted = options.only.split(",")
    if unknown := set(wanted) - set(WRITERS):
        parser.error(f"no such client: {', '.join(sorted(unknown))}")
    results = run.Results()
    ready = run.install_all([client for client in run.CLIENTS if client.name in wanted], options.cache, results)
    if results.failed or not ready:
        return 1
    # The installation comes first, because the new namespace has no route to a package registry.
    if not options.in_namespace:
        sys.stdout.flush()
        os.execvp(network.UNSHARE[0], [*network.UNSHARE, sys.executable, *sys.argv, "--in-namespace"])
    # Unwind, so that the servers are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    os.environ["CLIENT_TIMEOUT_MS"] = str(options.client_timeout)
    print(f"seed: {options.seed}", flush=True)
    order = random.Random(options.seed)
    for number in range(options.rounds):
        rest = options.faults.copy()
        first = rest.pop(number % len(rest))
        if number:
            order.shuffle(rest)
        if not run_round(ready, options.server.resolve(), [first, *rest]):
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
