"""Runs the load generators `redis-benchmark` and `tsubame-bench`, and builds those in Go."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from . import BenchError, tools
from .machine import CPUS
from .server import Server
from .session import SIZES, Session, Skipped

CONNECTIONS = 50
# The load generators get up to half of the CPUs. The count divides the number of connections.
GENERATORS = max(count for count in (1, 2, 5, 10, 25) if count <= max(1, CPUS // 2))
TIMEOUT_SECONDS = 120


def redis_benchmark(program: Path, server: Server, command, *, requests, depth, keys) -> float:
    """Sends `requests` commands in a closed loop. Returns the elapsed seconds."""
    # This uses processes because --threads rounds the elapsed time up to 250 ms.
    share = requests // GENERATORS

    def run_process(_) -> float:
        output = tools.run(program, "-p", server.port, "-c", CONNECTIONS // GENERATORS, "-n", share,
                           "-P", depth, "-r", keys, "--csv", *command, timeout=TIMEOUT_SECONDS)
        # The row has the unescaped command, the rate and six latencies.
        return share / float(re.findall(r',"([\d.]+|inf)"', output)[-7])

    with ThreadPoolExecutor(GENERATORS) as pool:
        return max(0.001, *pool.map(run_process, range(GENERATORS)))


def tsubame_bench(session: Session, server: Server, seconds: float, *options, warmup="0s") -> dict:
    """Returns the JSON report of a run. Without a warm-up, it counts all requests."""
    if session.size is SIZES["smoke"]:
        # A short duration could end before the first reply on a busy machine.
        limit = ("--requests", 1000)
    else:
        limit = ("--duration", f"{session.seconds(seconds) * 1000:.0f}ms", "--warmup", warmup)
    return run_tsubame_bench(session, server, *limit, "--seed", 1, *options)


def run_tsubame_bench(session: Session, server: Server, *options, timeout=TIMEOUT_SECONDS) -> dict:
    report = json.loads(tools.run(
        session.tsubame_bench, f"127.0.0.1:{server.port}", "--threads", GENERATORS,
        "--timeout", "60s", "--quiet", "--json", "-", *options, timeout=timeout))
    if report["all"]["count"] == 0:
        raise BenchError(f"{server.name} completed no requests")
    return report


def go_program(suite: str) -> Path:
    return tools.TARGET / f"bench/{suite}-load"


def build_go(suite: str) -> Path:
    """Builds the load generator that a suite has beside its module."""
    if not tools.on_path("go"):
        raise Skipped("go not found")
    tools.run("go", "build", "-o", go_program(suite), f"{suite}.go", "load.go",
              cwd=Path(__file__).with_name("suites"))
    return go_program(suite)


def rates(servers: list[Server], send_load) -> dict[str, float]:
    """Measures `send_load`, which returns its number of requests and its elapsed seconds."""
    before = sum(server.cpu_seconds() for server in servers)
    requests, seconds = send_load()
    cpu_seconds = sum(server.cpu_seconds() for server in servers) - before
    return {"throughput": requests / seconds, "cpu_us": cpu_seconds / requests * 1e6}
