"""usage: python -m feed SERVER CACHE CLIENT...     (run.py installs the clients first)"""

import os
import random
import signal
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import run
import topology

from . import Failure, rebuild, require, reservations
from .deployments import Cluster, Group


def clean_up_sessions(stack: ExitStack, binary: Path, client: run.Client, directory: Path) -> str:
    cluster = topology.cluster(binary, topology.which("redis-cli"), options=("--threads", "2"))
    stack.callback(cluster.stop)
    ports = [server.port for server in cluster.servers]
    lines, problem = run.run_program(client, directory, "feed", *ports)
    require(not problem, "\n".join([problem, *cluster.crash_reports()]))
    return lines[0]


def main(server: str, cache: str, *names: str) -> int:
    seed = int(os.environ.get("TSUBAME_FEED_SEED", random.randrange(2**32)))
    rounds = int(os.environ.get("TSUBAME_FEED_ROUNDS", 1))
    print(f"        TSUBAME_FEED_SEED={seed}", flush=True)
    # Unwind, so that the servers are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    results = run.Results()
    ready = {client.name: (client, Path(cache, "clients", client.directory))
             for client in run.CLIENTS if client.name in names}

    def check(title: str, test, *arguments) -> None:
        started, summary, problem = time.monotonic(), "", ""
        try:
            with ExitStack() as stack:
                summary = ": " + test(stack, Path(server), *arguments)
        except (Failure, topology.TopologyError) as error:
            problem = str(error)
        except Exception:
            problem = traceback.format_exc()
        results.report("FAILED" if problem else "ok", title + summary, time.monotonic() - started,
                       problem)

    # The short tests run at the same time, because they mostly wait.
    with ThreadPoolExecutor() as pool:
        if sessions := ready.pop("spring-session", None):
            pool.submit(check, "Spring Session", clean_up_sessions, *sessions)
        if "redis-py" in ready:
            pool.submit(check, "reservations", reservations.check)
            check("feed of a group", rebuild.check, Group, [ready["redis-py"]], rounds, seed)
    if ready:
        check("feed of a cluster", rebuild.check, Cluster, list(ready.values()), rounds, seed)
    return 1 if results.failed else 0


sys.exit(main(*sys.argv[1:]))
