"""Measures `tsubame import` beside `redis-cli --cluster import`."""

import os
import subprocess
import tempfile
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass

from .. import BenchError, machine, resp, tools
from ..server import Server, running, wait_until
from ..session import Session, Skipped
from .cluster import PRIMARIES, start_cluster
from .suite import Suite

KEYS = 1_000_000
CELL = "Import of mixed keys"
SECONDS_MAX = 1200


@dataclass
class Tool:
    name: str
    # The addresses replace TARGET and SOURCE.
    command: tuple


def run(session: Session) -> None:
    if not session.wants(CELL):
        return
    programs = [Tool(session.tsubame.name,
                     (session.tsubame.program, "import", "TARGET", "--from", "SOURCE"))]
    redis = next((peer for peer in session.peers if peer.name == "Redis"), None)
    if not session.no_peers:
        cli = redis and redis.program.resolve().with_name("redis-cli")
        if not (cli := cli if cli and cli.exists() else redis and tools.on_path("redis-cli")):
            raise Skipped("Redis or redis-cli not found")
        programs.append(Tool("redis-cli", (cli, "--cluster", "import", "TARGET",
                                           "--cluster-from", "SOURCE", "--cluster-copy")))
    count = session.count(KEYS)
    with running([redis or session.tsubame]) as [source]:
        resp.load([source.connection], map(resp.encode, mixed_keys(count)))
        samples = {tool.name: [] for tool in programs}
        # A round of redis-cli takes about a minute.
        for _ in range(session.memory_rounds):
            for tool in programs:
                samples[tool.name].append(measure(session, tool, source, count))
        session.record(CELL, samples)


def mixed_keys(count: int):
    for n in range(count):
        key, words = f"key:{n:012}", [f"{n * 2654435761 + index:x}" for index in range(10)]
        match n % 10:
            case 0 | 1:
                yield "HSET", key, *(it for pair in enumerate(words) for it in pair)
            case 2:
                yield "RPUSH", key, *words
            case 3:
                yield "SADD", key, *words
            case 4:
                yield "ZADD", key, *(it for pair in enumerate(words) for it in pair)
            case 5 | 6:
                yield "SET", key, words[0], "EX", 86400
            case _:
                yield "SET", key, "".join(words)[:100]


def measure(session: Session, tool: Tool, source: Server, count: int) -> dict[str, float]:
    with ExitStack() as stack:
        target = start_cluster(stack, session.tsubame)
        wait_until(target.is_ready, "the cluster to form")
        servers = [source, *target.nodes]
        ports = {"SOURCE": source.port, "TARGET": target.nodes[0].port}
        command = [f"127.0.0.1:{ports[arg]}" if arg in ports else arg for arg in tool.command]
        started, cpu_before = time.monotonic(), cpu_seconds(servers)
        peak_bytes = run_tool(tool.name, command)
        seconds, cpu = time.monotonic() - started, cpu_seconds(servers) - cpu_before
        if (copied := sum(node.connection.call("DBSIZE") for node in target.nodes)) != count:
            raise BenchError(f"{tool.name} copied {copied} of {count} keys")
    return {"seconds": seconds, "cpu_seconds": cpu, "tool_mb": peak_bytes / 1e6}


def cpu_seconds(servers: list[Server]) -> float:
    """Includes the child processes that have ended."""
    times = os.times()
    return times.children_user + times.children_system + sum(it.cpu_seconds() for it in servers)


def run_tool(name: str, command: list) -> int:
    """Returns the peak resident memory in bytes. That of `wait4` would include this process."""
    peak_kib = 0

    def has_ended() -> bool:
        nonlocal peak_kib
        with suppress(OSError, TypeError, ValueError):
            peak_kib = int(machine.find(f"/proc/{process.pid}/status", r"VmHWM:\s*(\d+)"))
        return process.poll() is not None

    with tempfile.TemporaryFile("w+") as errors:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL,
                                   stderr=errors)
        try:
            wait_until(has_ended, f"{name} to finish", SECONDS_MAX)
        finally:
            process.kill()
        if process.wait() != 0:
            errors.seek(0)
            raise BenchError(f"{name} failed: {errors.read()[-500:].strip()}")
    return peak_kib * 1024


SUITE = Suite(
    "Import",
    f"Each tool copies {KEYS:,} keys from a standalone Redis server to a new Tsubame cluster of "
    f"{PRIMARIES} primaries. Half of the keys are strings, some with a TTL. The others are hashes, "
    "lists, sets and sorted sets of 10 elements. `tsubame import` also checks every key first and "
    "reads it back afterwards. `redis-cli --cluster import` does neither. The CPU time is that of "
    "the tool and all servers.",
    run)
