#!/usr/bin/env python3
"""Measures what real cluster clients observe during primary crashes, manual failovers and slot migrations.

Each server is tested in turn, with the same faults and the same clients. In mode `faults`, a client program
runs four writers. Each adds a number to one of 16 sets every 5 ms and prints
    +KEY NUMBER     for an acknowledged write
    -ERROR          for an error that reached the application
until standard input is closed. `lost` counts the acknowledged numbers that are missing at the end. A killed
primary can lose writes that it had not yet replicated.

usage: faults.py --server SERVER [--server SERVER] [--rounds 40] [--seed 1] [--only NAME[,NAME]]
"""

from __future__ import annotations

import argparse
import collections
import os
import random
import subprocess
import sys
import threading
import time
from pathlib import Path

import run
import topology
from topology import wait_until

CLIENTS = ["redis-py", "ioredis", "go-redis-v9", "jedis", "lettuce"]
GLIDE = run.python_client("valkey-glide", ["faults"])
PRIMARIES = 3
NODE_TIMEOUT_MS = 2000


class Observer:
    """Runs a client program and collects its output."""

    def __init__(self, client: run.Client, directory: Path, port: int, mode: str = "faults",
                 host: str = topology.HOST, stderr: int = subprocess.DEVNULL,
                 other_ports: tuple[int, ...] = ()):
        program = client.program[0]
        arguments = [str(directory / program) if "/" in program and not os.path.isabs(program) else program, *client.program[1:]]
        self.name = client.name
        self.acknowledged: dict[str, set[str]] = collections.defaultdict(set)
        self.errors: collections.Counter[str] = collections.Counter()
        self.last: dict[str, float] = {}
        self.longest = 0.0
        # Total length of all pauses over 0.25 s, summed over the writers, in seconds.
        self.downtime = 0.0
        arguments += [mode, host, *map(str, (port, *other_ports))]
        self.process = subprocess.Popen(arguments, cwd=directory, text=True,
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=stderr,
                                        env={**os.environ, "NODE_NO_WARNINGS": "1"})
        self.thread = threading.Thread(target=self.listen)
        self.thread.start()

    def listen(self) -> None:
        for line in self.process.stdout:
            if line[0] == "-":
                self.errors[line[1:].strip()[:150]] += 1
            elif line[0] == "+":
                self.record(line[1:])

    def record(self, line: str) -> None:
        key, number = line.split()
        self.acknowledged[key].add(number)
        self.record_write(key.rsplit(":", 1)[0])

    def record_write(self, writer: str) -> None:
        now = time.monotonic()
        pause = now - self.last.get(writer, now)
        self.last[writer] = now
        self.longest = max(self.longest, pause)
        if pause > 0.25:
            self.downtime += pause

    def stop(self) -> None:
        for writer in list(self.last):
            self.record_write(writer)  # count the current pause of a stalled writer
        self.process.stdin.close()
        try:
            self.process.wait(20)
        except subprocess.TimeoutExpired:
            self.errors["(did not exit)"] += 1
            self.process.kill()
        self.thread.join()


class Faults:
    """Injects faults into a cluster. A shard consists of a primary and its replica."""

    def __init__(self, servers: list[topology.Server], seed: int):
        self.random = random.Random(seed)
        self.ids = [topology.command(server.port, "CLUSTER", "MYID") for server in servers]
        self.servers = servers
        self.shards = []
        for node in range(PRIMARIES):
            replicas = [other for other in range(len(servers)) if f"myself,slave {self.ids[node]}" in self.nodes(other)]
            self.shards.append([node, *replicas])

    def nodes(self, node: int) -> str:
        return topology.command(self.servers[node].port, "CLUSTER", "NODES")

    def info(self, node: int) -> str:
        return topology.command(self.servers[node].port, "INFO", "replication")

    def primary(self, shard: int) -> int:
        """Waits until exactly one live node of the shard reports itself as primary, and returns it."""
        found: list[int] = []

        def is_found() -> bool:
            found[:] = [node for node in self.shards[shard] if not self.servers[node].has_exited() and "role:master" in self.info(node)]
            return len(found) == 1

        wait_until(f"shard {shard} has one primary", is_found)
        return found[0]

    def settle(self) -> None:
        """Waits until all replication links are up and every node reports the cluster as ok."""
        def is_healthy(node: int) -> bool:
            info = self.info(node)
            role = "master_link_status:up" in info or "role:master" in info and "connected_slaves:1" in info
            return role and "cluster_state:ok" in topology.command(self.servers[node].port, "CLUSTER", "INFO")

        wait_until("the cluster is healthy", lambda: all(is_healthy(node) for node in range(len(self.servers))))

    def kill(self) -> None:
        shard = self.random.randrange(PRIMARIES)
        killed = self.primary(shard)
        self.servers[killed].kill()
        pause = self.random.uniform(0, 4)  # Sometimes it restarts before its replica is promoted.
        time.sleep(pause)
        self.servers[killed].start()

    def fail_over(self) -> None:
        shard = self.random.randrange(PRIMARIES)
        old = self.primary(shard)
        new = next(node for node in self.shards[shard] if node != old)
        topology.command(self.servers[new].port, "CLUSTER", "FAILOVER")
        wait_until("the replica is promoted", lambda: "role:master" in self.info(new))

    def move(self) -> None:
        """Migrates a range of up to 1000 slots to another shard."""
        self.move_from(self.random.randrange(16) * 1000)

    def move_from(self, first: int, shard: int | None = None, count: int = 1000) -> None:
        """Migrates up to `count` slots to the shard, or to a random one."""
        owner = self.owner(first)
        source = self.primary(owner)
        # Extend the range over the consecutive slots that the source owns.
        last = min(first + count - 1, next(it[-1] for it in self.slots(source) if first in it))
        if shard is None:
            shard = (owner + self.random.randrange(1, PRIMARIES)) % PRIMARIES
        target = self.primary(shard)
        reply = topology.command(self.servers[source].port, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", str(first), str(last),
                                  "NODE", self.ids[target])
        if reply != "+OK":
            raise topology.TopologyError(f"slot migration failed: {reply}")
        wait_until("the slots have moved", lambda: self.owns(target, first))

    def owner(self, slot: int) -> int:
        """Returns the shard that has the slot."""
        return next(shard for shard in range(PRIMARIES) if self.owns(self.primary(shard), slot))

    def owns(self, node: int, slot: int) -> bool:
        return any(slot in slots for slots in self.slots(node))

    def slots(self, node: int) -> list[range]:
        line = next(line for line in self.nodes(node).splitlines() if "myself" in line)
        ranges = [part.split("-") for part in line.split()[8:] if part[0] != "["]
        return [range(int(part[0]), int(part[-1]) + 1) for part in ranges]

    def run(self, rounds: int) -> None:
        for number in range(rounds):
            kind = [self.move, self.kill, self.move, self.fail_over][number % 4]
            self.settle()
            time.sleep(self.random.uniform(0.2, 1.5))
            kind()
        self.settle()

    def lost(self, acknowledged: dict[str, set[str]]) -> int:
        lost = 0
        script = "return table.concat(redis.call('SMEMBERS', KEYS[1]), ' ')"
        for key, numbers in acknowledged.items():
            replies = [topology.command(server.port, "EVAL", script, "1", key) for server in self.servers]
            members = next(reply for reply in replies if not reply.startswith("-"))
            lost += len(numbers - set(members.split()))
        return lost


def observe(binary: Path, ready: list[tuple[run.Client, Path]], rounds: int, seed: int) -> list[list[str]]:
    servers = topology.cluster(binary, topology.which("redis-cli"), 2 * PRIMARIES, 1, NODE_TIMEOUT_MS)
    observers: list[Observer] = []
    try:
        faults = Faults(servers.servers, seed)
        observers += [Observer(client, directory, servers.port) for client, directory in ready]
        wait_until("all clients write", lambda: all(len(observer.last) == 4 for observer in observers))
        started = time.monotonic()
        try:
            faults.run(rounds)
            time.sleep(5)
        finally:
            seconds = time.monotonic() - started
            for observer in observers:
                observer.stop()
        rows = []
        for observer in observers:
            writes = sum(map(len, observer.acknowledged.values()))
            rows.append([observer.name, binary.name, f"{seconds:.0f}", str(writes), str(observer.errors.total()),
                         f"{observer.longest:.2f}", f"{observer.downtime / 4:.1f}", str(faults.lost(observer.acknowledged))])
            for error, count in observer.errors.most_common(6):
                print(f"{observer.name} on {binary.name}: {count} × {error}", flush=True)
        return rows
    finally:
        servers.stop()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", type=Path, action="append", required=True)
    parser.add_argument("--rounds", type=int, default=40)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--only", default="", help="comma-separated client names")
    parser.add_argument("--cache", type=Path, default=run.default_cache())
    options = parser.parse_args()
    clients = [*(client for client in run.CLIENTS if client.name in CLIENTS), GLIDE]
    wanted = options.only.split(",") if options.only else [client.name for client in clients]
    results = run.Results()
    ready = run.install_all([client for client in clients if client.name in wanted], options.cache, results)
    rows = [["client", "server", "seconds", "writes", "errors", "longest pause (s)", "downtime (s)", "lost"]]
    for binary in options.server:
        rows += observe(binary.resolve(), ready, options.rounds, options.seed)
    run.print_table(rows)
    return 1 if results.failed else 0


if __name__ == "__main__":
    sys.exit(main())
