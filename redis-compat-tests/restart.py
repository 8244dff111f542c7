#!/usr/bin/env python3
"""Checks that a rolling restart of a cluster gives the applications of real clients no error.

Each node gets SIGTERM with `shutdown-on-sigterm failover`. As in Kubernetes, the next one follows
once it is ready again. The clients have their default settings, and run the mode `faults`.

usage: restart.py --server SERVER [--rounds 2] [--only NAME[,NAME]]
"""

from __future__ import annotations

import argparse
import sys
import time
import urllib.request
from contextlib import ExitStack
from pathlib import Path

import run
import topology
from faults import PRIMARIES, Faults, Observer
from topology import wait_until

OPTIONS = ("--cluster-enabled", "yes", "--appendonly", "yes", "--shutdown-on-sigterm", "failover")


def is_ready(admin_port: int) -> bool:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(f"http://{topology.HOST}:{admin_port}/ready", timeout=10):
            return True
    except OSError:
        return False


def wait_for_writes(observers: list[Observer]) -> None:
    since = time.monotonic()
    wait_until("all writers continue", lambda: all(
        len(observer.last) == 4 and min(observer.last.values()) > since for observer in observers))


def check(binary: Path, ready: list[tuple[run.Client, Path]], rounds: int, results: run.Results) -> None:
    started, servers, admin_ports = time.monotonic(), [], []
    with ExitStack() as stack:
        for _ in range(2 * PRIMARIES):
            admin_ports.append(topology.free_port())
            servers.append(topology.Server(binary, *OPTIONS, "--admin-port", str(admin_ports[-1])))
            topology.kill_at_exit(stack, servers[-1])
        topology.run_redis_cli(str(binary), ["cluster", "create", *(f"{it.host}:{it.port}" for it in servers)])
        faults = Faults(servers, 0)
        with ExitStack() as writing:
            observers = [Observer(client, directory, servers[0].port) for client, directory in ready]
            for observer in observers:
                writing.callback(observer.stop)
            wait_for_writes(observers)
            # In this order, a node must take over as soon as it is ready.
            for node in rounds * [node for shard in faults.shards for node in shard]:
                server, admin_port = servers[node], admin_ports[node]
                server.process.terminate()
                wait_until("the node has exited", server.has_exited)
                server.start()
                wait_until("the node is ready", lambda: is_ready(admin_port))
            wait_for_writes(observers)
        for observer in observers:
            problems = [f"{count} × {error}" for error, count in observer.errors.most_common(6)]
            if lost := faults.lost(observer.acknowledged):
                problems.append(f"{lost} acknowledged writes are lost")
            writes = sum(map(len, observer.acknowledged.values()))
            title = f"{observer.name} restart: {writes} writes, longest pause {observer.longest:.1f} s"
            results.report("FAILED" if problems else "ok", title, time.monotonic() - started, "\n".join(problems))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", type=Path, required=True)
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--only", default="redis-py,go-redis-v9", help="comma-separated client names")
    parser.add_argument("--cache", type=Path, default=run.default_cache())
    options = parser.parse_args()
    results = run.Results()
    ready = run.install_all([it for it in run.CLIENTS if it.name in options.only.split(",")], options.cache, results)
    if ready:
        check(options.server.resolve(), ready, options.rounds, results)
    print(f"{results.passed} passed, {results.failed} failed, {results.skipped} skipped")
    return 1 if results.failed or not results.passed else 0


if __name__ == "__main__":
    sys.exit(main())
