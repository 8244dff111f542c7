#!/usr/bin/env python3
"""Runs real client libraries against Tsubame and Redis 8.8 or Valkey 9.1, and compares the results.

Each directory in `clients/` is a program that uses a client's published package. It is invoked as:
    PROGRAM single|cluster HOST PORT          prints its transcript, one JSON object per line
    PROGRAM traffic HOST PORT                 sends TRAFFIC_COMMANDS plain commands to the cluster
    PROGRAM metrics HOST PORT ADMIN_PORT      compares Tsubame's `/metrics` with redis_exporter's output
    PROGRAM limits HOST PORT SEPARATE_PORT    runs a cache beside job queues, and on a separate server
    PROGRAM sentinel HOSTS PORT               writes to a replication group during faults; see sentinel.py
    PROGRAM feed HOST PORT                    consumes a change feed or keyspace events; see feed/
Transcripts are deterministic (the programs sort unordered replies and mask IDs), so those of the two servers
must match line by line. The last line is {"step": "done"}.

usage: run.py --candidate SERVER --reference SERVER [--only NAME[,NAME]] [--mode MODE ...]
       run.py --install-only [--only NAME[,NAME]]
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import shutil
import subprocess
import sys
import threading
import time
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

import network
import replicated
import topology

HERE = Path(__file__).resolve().parent
PROGRAM_SECONDS_MAX = 180
TRAFFIC_COMMANDS = 100
LINES_SHOWN = 12
# Use four workers regardless of the number of CPUs.
CANDIDATE_OPTIONS = ("--threads", "4")
# This client's standalone run uses the default of a large host instead.
MANY_WORKERS_CLIENT, MANY_WORKERS = "redis-py", ("--threads", "32")
DEFAULT_MODES = ["single", "cluster", "traffic"]
WITH_SENTINEL = [*DEFAULT_MODES, "sentinel"]
WITH_FEED = [*WITH_SENTINEL, "feed"]
ALL_MODES = [*DEFAULT_MODES, "recorded", "metrics", "limits", "locks", "sentinel", "feed"]


@dataclass
class Client:
    """The commands that install and run a client program. Both run in a cached copy of its directory."""

    name: str
    directory: str
    required_tools: list[str]
    install: list[list[str]]
    program: list[str]
    modes: list[str] = field(default_factory=lambda: DEFAULT_MODES)


def python_client(name: str, modes: list[str] = DEFAULT_MODES) -> Client:
    install = [[sys.executable, "-m", "venv", "venv"],
               ["venv/bin/python", "-m", "pip", "install", "--quiet", "--requirement", "requirements.txt"]]
    return Client(name, name, ["python3"], install, ["venv/bin/python", "program.py"], modes)


def node_client(name: str, modes: list[str] = DEFAULT_MODES) -> Client:
    return Client(name, name, ["node", "npm"], [["npm", "ci", "--silent"]], ["node", "program.mjs"], modes)


def go_client(name: str, modes: list[str] = DEFAULT_MODES) -> Client:
    return Client(name, name, ["go"], [["go", "build", "-o", "program", "."]], ["./program"], modes)


def java_client(name: str, modes: list[str] = DEFAULT_MODES) -> Client:
    install = [["mvn", "--quiet", "--batch-mode", "compile", "dependency:copy-dependencies"]]
    return Client(name, name, ["java", "mvn"], install, ["java", "-XX:TieredStopAtLevel=1", "-cp", "target/classes:target/lib/*", "Program"],
                  modes)


def rust_client(name: str, modes: list[str] = DEFAULT_MODES) -> Client:
    package = "fred-program" if name == "fred" else name  # `fred` is the name of the library
    install = [["cargo", "build", "--quiet", "--locked", "--package", package]]
    return Client(name, "rust", ["cargo"], install, [f"target/debug/{package}"], modes)


CLIENTS = [
    Client("redis-cli", "redis-cli", ["redis-cli"], [], [sys.executable, "program.py"], ["single", "cluster"]),
    Client("redis-benchmark", "redis-benchmark", ["redis-benchmark"], [], [sys.executable, "program.py"],
           ["single", "cluster"]),
    python_client("redis-py", WITH_FEED),
    node_client("ioredis", WITH_FEED),
    node_client("node-redis", WITH_SENTINEL),
    go_client("go-redis-v7"),
    go_client("go-redis-v9", WITH_SENTINEL),
    java_client("jedis", WITH_FEED),
    java_client("lettuce", WITH_SENTINEL),
    java_client("redisson", ["single", "cluster", "sentinel"]),
    java_client("redisson-3", ["locks"]),
    rust_client("redis-rs", WITH_SENTINEL),
    rust_client("fred"),
    # Applications.
    node_client("bullmq", ["single", "cluster", "sentinel"]),
    go_client("asynq", ["single", "cluster"]),
    python_client("python-applications", ["single"]),
    python_client("python-search", ["recorded"]),
    python_client("django-redis", ["limits"]),
    java_client("spring-session", ["feed"]),
    node_client("redis-rank", ["single"]),
    Client("sidekiq", "sidekiq", ["ruby", "sidekiq"], [], ["ruby", "program.rb"], ["single"]),
    Client("redis_exporter", "redis_exporter", ["python3", "go"],
           [*python_client("redis_exporter").install, ["go", "build", "-o", "exporter", "github.com/oliver006/redis_exporter"]],
           ["venv/bin/python", "program.py"], ["metrics"]),
]


class Results:
    """Counts and prints the test results."""

    def __init__(self) -> None:
        self.passed = self.failed = self.skipped = 0

    def report(self, verdict: str, title: str, seconds: float | None = None, reason: str = "") -> None:
        counter = {"ok": "passed", "FAILED": "failed", "skipped": "skipped"}[verdict]
        setattr(self, counter, getattr(self, counter) + 1)
        timing = f"  {seconds:.1f} s" if seconds is not None else ""
        if verdict == "skipped":
            print(f"skipped: {title} ({reason})", flush=True)
            return
        print(f"{verdict:<7} {title}{timing}", flush=True)
        if reason:
            print("        " + reason.replace("\n", "\n        "), flush=True)


def sources(client: Client) -> dict[Path, Path]:
    """Returns the program's own files and those in `shared/TOOL`, by their paths in the cached copy."""
    roots = [HERE / "shared" / tool for tool in client.required_tools]
    files = {path.relative_to(root): path for root in (*roots, HERE / "clients" / client.directory)
             for path in sorted(root.rglob("*")) if path.is_file()}
    return {relative: path for relative, path in files.items()
            if relative.parts[0] not in ("node_modules", "target", "venv", "__pycache__")}


def stage(client: Client, cache: Path) -> Path:
    """Copies the program into the cache. Skips unchanged files, so that builds stay incremental."""
    target = cache / "clients" / client.directory
    for relative, path in sources(client).items():
        copy = target / relative
        if copy.exists() and copy.read_bytes() == path.read_bytes():
            continue
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(path, copy)
    shutil.copyfile(HERE / "transcript.py", target / "transcript.py")
    return target


def install(client: Client, directory: Path) -> None:
    """Installs the program with its own package manager, unless the same sources are already installed."""
    state = hashlib.sha256()
    for path in sources(client).values():
        state.update(str(path.relative_to(HERE)).encode() + b"\0" + path.read_bytes())
    stamp = directory / f".installed-{client.name}"
    if stamp.exists() and stamp.read_text() == state.hexdigest():
        return
    environment = {**os.environ, "GOFLAGS": "-mod=readonly"}
    environment.pop("CARGO_TARGET_DIR", None)  # the Rust programs are built in their cached copy
    for step in client.install:
        done = subprocess.run(step, cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, text=True,
                              timeout=900, env=environment)
        if done.returncode != 0:
            raise RuntimeError(f"{' '.join(step)} failed:\n{(done.stdout + done.stderr)[-3000:]}")
    stamp.write_text(state.hexdigest())


def run_program(client: Client, directory: Path, mode: str, *ports: int) -> tuple[list[str], str]:
    """Returns the transcript and an error message, which is empty on success."""
    arguments = [str(directory / client.program[0]) if "/" in client.program[0] and not os.path.isabs(client.program[0])
                 else client.program[0], *client.program[1:], mode, topology.HOST, *map(str, ports)]
    environment = {**os.environ, "TRAFFIC_COMMANDS": str(TRAFFIC_COMMANDS), "NODE_NO_WARNINGS": "1"}
    try:
        done = subprocess.run(arguments, cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, text=True,
                              timeout=PROGRAM_SECONDS_MAX, env=environment, errors="replace")
    except subprocess.TimeoutExpired as timeout_error:
        output = (timeout_error.stdout or b"").decode("utf-8", "replace").splitlines()
        return output, f"timed out after {PROGRAM_SECONDS_MAX} s; last line: {output[-1] if output else '(none)'}"
    lines = done.stdout.splitlines()
    if done.returncode != 0:
        return lines, f"exit code {done.returncode}\n{done.stderr[-2000:]}"
    if not lines or lines[-1].replace(" ", "") != '{"step":"done"}':
        return lines, f"the transcript does not end with the step 'done'\n{done.stderr[-2000:]}"
    return lines, ""


def differences(candidate: list[str], reference: list[str]) -> list[str]:
    """Returns the steps whose replies differ. Matches by step name, so a missing line is reported once."""
    def by_step(lines: list[str]) -> dict[str, str]:
        steps: dict[str, str] = {}
        for number, line in enumerate(lines):
            try:
                name = str(json.loads(line).get("step"))
            except (ValueError, AttributeError):
                name = f"line {number + 1}"
            while name in steps:
                name += "'"
            steps[name] = line
        return steps

    ours, theirs = by_step(candidate), by_step(reference)
    shown = []
    for name in list(theirs) + [name for name in ours if name not in theirs]:
        if ours.get(name) != theirs.get(name):
            shown.append(f"candidate {ours.get(name, '(no such step)')[:400]}")
            shown.append(f"reference {theirs.get(name, '(no such step)')[:400]}")
    return shown


def compare(client: Client, directory: Path, mode: str, candidate: topology.Topology,
            reference: topology.Topology, results: Results) -> None:
    started = time.monotonic()
    outcome: dict[str, tuple[list[str], str]] = {}

    def run_on(name: str, servers: topology.Topology) -> None:
        servers.reset()
        outcome[name] = run_program(client, directory, mode, servers.port)

    threads = [threading.Thread(target=run_on, args=pair) for pair in (("candidate", candidate), ("reference", reference))]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    problems = candidate.crash_reports() + reference.crash_reports()
    for name in ("candidate", "reference"):
        if name not in outcome:
            problems.append(f"{name}: could not be reset")
        elif outcome[name][1]:
            problems.append(f"{name}: {outcome[name][1]}")
    if len(outcome) == 2:
        changed = differences(outcome["candidate"][0], outcome["reference"][0])
        problems += changed[:LINES_SHOWN]
        if len(changed) > LINES_SHOWN:
            problems.append(f"... and {(len(changed) - LINES_SHOWN) // 2} more steps differ")
        steps = len(outcome["reference"][0])
    else:
        steps = 0
    title = f"{client.name} {mode}: {steps} steps"
    results.report("FAILED" if problems else "ok", title, time.monotonic() - started, "\n".join(problems))


def recorded(client: Client, directory: Path, candidate_path: Path, results: Results) -> None:
    """Compares a transcript with the program's `expected.jsonl`, for features that the reference lacks."""
    started = time.monotonic()
    try:
        candidate = topology.single(candidate_path, CANDIDATE_OPTIONS)
    except topology.TopologyError as problem:
        results.report("FAILED", f"{client.name}: server startup", reason=str(problem))
        return
    try:
        lines, problem = run_program(client, directory, "single", candidate.port)
        problems = candidate.crash_reports() + [problem] * bool(problem)
    finally:
        candidate.stop()
    expected = (directory / "expected.jsonl").read_text().splitlines()
    problems += differences(lines, expected)[:LINES_SHOWN]
    title = f"{client.name} recorded: {len(expected)} steps"
    results.report("FAILED" if problems else "ok", title, time.monotonic() - started, "\n".join(problems))


def metrics(client: Client, directory: Path, candidate_path: Path, results: Results) -> None:
    """Checks the metrics of a cluster node, a primary and its replica after a small mixed workload."""
    servers: list[topology.Server] = []
    try:
        for label, options in (("cluster node", ["--cluster-enabled", "yes", "--cluster-config-file", "nodes.conf"]),
                               ("primary", ["--appendonly", "yes", "--latency-monitor-threshold", "1"]),
                               ("replica", [])):
            if label == "replica":
                options = ["--replicaof", f"{topology.HOST} {servers[-1].port}"]
            admin_port = topology.free_port()
            server = topology.Server(candidate_path, "--admin-port", str(admin_port), "--enable-debug-command", "yes", *options)
            servers.append(server)
            # The last two commands freeze the latest latency spike and slow log entry, which any slow
            # request of the exporter would otherwise replace between the scrapes.
            for line in ("CLUSTER ADDSLOTSRANGE 0 16383", "SET a 1", "SET b 1 EX 1000", "LPUSH a 1", "DEBUG SLEEP 0.02",
                         "CONFIG SET latency-monitor-threshold 0", "CONFIG SET slowlog-log-slower-than -1"):
                topology.command(server.port, *line.split())
            started = time.monotonic()
            _, problem = run_program(client, directory, "metrics", server.port, admin_port)
            results.report("FAILED" if problem else "ok", f"{client.name} {label}", time.monotonic() - started, problem)
    except topology.TopologyError as problem:
        results.report("FAILED", f"{client.name}: server startup", reason=str(problem))
    finally:
        topology.Topology(servers).stop()


def limits(client: Client, directory: Path, candidate_path: Path, cache: Path, results: Results) -> None:
    """Checks that `database-limits` protects job queues from a cache. The program also needs the packages of BullMQ."""
    if not install_all([other for other in CLIENTS if other.name == "bullmq"], cache, results):
        return
    started, pair = time.monotonic(), topology.Topology([])
    options = (*CANDIDATE_OPTIONS, "--maxmemory", "48mb", "--maxmemory-policy", "allkeys-lru")
    try:
        for value in ("0 evict none, 1 evict all", ""):
            pair.servers.append(topology.Server(candidate_path, *options, "--database-limits", value))
        lines, problem = run_program(client, directory, "limits", *(server.port for server in pair.servers))
        problems = pair.crash_reports() + [problem] * bool(problem)
        title = ": ".join([f"{client.name} limits", *lines[:1]])
        results.report("FAILED" if problems else "ok", title, time.monotonic() - started, "\n".join(problems))
    except topology.TopologyError as problem:
        results.report("FAILED", f"{client.name}: server startup", reason=str(problem))
    finally:
        pair.stop()


def locks(client: Client, directory: Path, candidate_path: Path, results: Results) -> None:
    """Runs a program that confirms its locks with WAITAOF in each deployment with replicas."""
    for name, (mode, start) in replicated.DEPLOYMENTS.items():
        title, started = f"{client.name} locks: {name}", time.monotonic()
        if mode == "cluster" and topology.which("redis-cli") is None:
            results.report("skipped", title, reason="redis-cli not found")
            continue
        try:
            with ExitStack() as stack:
                servers, ports = start(stack, candidate_path)
                _, problem = run_program(client, directory, mode, *ports)
                problem = "\n".join(servers.crash_reports()) or problem
                if not problem and not count_calls(servers).get("waitaof"):
                    problem = "the client did not send WAITAOF"
        except (topology.TopologyError, subprocess.TimeoutExpired) as error:
            problem = str(error)
        results.report("FAILED" if problem else "ok", title, time.monotonic() - started, problem)


METADATA = ["command", "cluster|slots", "cluster|shards", "cluster|nodes", "hello", "info"]


def count_calls(servers: topology.Topology) -> dict[str, int]:
    """Returns the calls per command on all nodes. Subcommands of COMMAND count as `command`."""
    calls: dict[str, int] = {}
    for server in servers.servers:
        for line in topology.command(server.port, "INFO", "commandstats").splitlines():
            if line.startswith("cmdstat_"):
                name, _, fields = line.removeprefix("cmdstat_").partition(":")
                name = "command" if name.startswith("command") else name
                calls[name] = calls.get(name, 0) + int(fields.split(",")[0].removeprefix("calls="))
    return calls


def traffic(client: Client, directory: Path, servers: topology.Topology, label: str, results: Results) -> list[str] | None:
    """Returns a row of the traffic table: the client's metadata requests and the application's commands."""
    started = time.monotonic()
    servers.reset()
    lines, problem = run_program(client, directory, "traffic", servers.port)
    calls = count_calls(servers)
    user = calls.get("get", 0) + calls.get("set", 0)
    if not problem and user < TRAFFIC_COMMANDS:
        problem = f"only {user} of {TRAFFIC_COMMANDS} commands arrived"
    results.report("FAILED" if problem else "ok", f"{client.name} traffic on {label}", time.monotonic() - started, problem)
    if problem:
        return None
    counts = [calls.get(name, 0) for name in METADATA]
    topology_calls = sum(counts[:4])
    return [client.name, label, str(user), *map(str, counts), f"{topology_calls / user:.4f}"]


def print_table(rows: list[list[str]]) -> None:
    widths = [max(map(len, column)) for column in zip(*rows)]
    for row in rows:
        print("  ".join(cell.ljust(width) for cell, width in zip(row, widths)).rstrip())


def default_cache() -> Path:
    """Returns the directory in which the client packages are installed."""
    default = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "tsubame-tests"
    return Path(os.environ.get("TSUBAME_TEST_CACHE", default))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--candidate", type=Path, help="the server under test")
    parser.add_argument("--reference", type=Path, help="the server to compare it with")
    parser.add_argument("--install-only", action="store_true", help="install the clients' packages and run nothing")
    parser.add_argument("--only", default="", help="comma-separated client names")
    parser.add_argument("--mode", nargs="+", choices=ALL_MODES, help="run only these modes")
    parser.add_argument("--cache", type=Path, default=default_cache())
    options = parser.parse_args()
    redis_cli = topology.which("redis-cli")
    wanted = [name for name in options.only.split(",") if name]
    unknown = set(wanted) - {client.name for client in CLIENTS}
    if unknown:
        parser.error(f"no such client: {', '.join(sorted(unknown))}")
    if not options.install_only and not (options.candidate and options.reference):
        parser.error("--candidate and --reference are required")
    modes = options.mode or ALL_MODES

    results = Results()
    ready = install_all([client for client in CLIENTS if not wanted or client.name in wanted], options.cache, results)
    if options.install_only:
        return 1 if results.failed else 0

    candidate_path, reference_path = options.candidate.resolve(), options.reference.resolve()
    if "single" in modes:
        for overrides, is_many in (((), False), (MANY_WORKERS, True)):
            if clients := [entry for entry in ready if (entry[0].name == MANY_WORKERS_CLIENT) == is_many]:
                run_single(clients, candidate_path, overrides, reference_path, results)
    if "cluster" in modes or "traffic" in modes:
        if redis_cli is None:
            results.report("skipped", "cluster", reason="redis-cli not found")
        else:
            run_cluster(ready, candidate_path, reference_path, redis_cli, modes, results)
    if "recorded" in modes:
        for client, directory in ready:
            if "recorded" in client.modes:
                recorded(client, directory, candidate_path, results)
    if "metrics" in modes:
        for client, directory in ready:
            if "metrics" in client.modes:
                metrics(client, directory, candidate_path, results)
    if "limits" in modes:
        for client, directory in ready:
            if "limits" in client.modes:
                limits(client, directory, candidate_path, options.cache, results)
    if "locks" in modes:
        for client, directory in ready:
            if "locks" in client.modes:
                locks(client, directory, candidate_path, results)
    if "sentinel" in modes:
        run_sentinel(ready, candidate_path, options.cache, results)
    if "feed" in modes:
        run_feed(ready, candidate_path, options.cache, results)
    print(f"{results.passed} passed, {results.failed} failed, {results.skipped} skipped")
    return 1 if results.failed or not results.passed else 0


def install_all(clients: list[Client], cache: Path, results: Results) -> list[tuple[Client, Path]]:
    """Installs the clients. Returns those that are ready to run, each with its working directory."""
    ready: list[tuple[Client, Path]] = []
    for client in clients:
        missing = [tool for tool in client.required_tools if topology.which(tool) is None]
        if missing:
            results.report("skipped", client.name, reason=f"{', '.join(missing)} not found")
            continue
        started = time.monotonic()
        try:
            directory = stage(client, cache)
            install(client, directory)
            ready.append((client, directory))
            if (seconds := time.monotonic() - started) > 2:
                print(f"        {client.name} installed in {seconds:.1f} s", flush=True)
        except (RuntimeError, OSError, subprocess.TimeoutExpired) as problem:
            results.report("FAILED", f"{client.name} installation", reason=str(problem))
    return ready


def candidate_options(reference: Path) -> tuple[str, ...]:
    """Returns the candidate's options, with the identity of Valkey if that is the reference."""
    version = subprocess.run([reference, "--version"], capture_output=True, text=True, check=True).stdout
    return CANDIDATE_OPTIONS + (("--extended-redis-compatibility", "no") if "Valkey" in version else ())


def run_single(ready, candidate_path: Path, overrides: tuple[str, ...], reference_path: Path, results: Results) -> None:
    try:
        candidate = topology.single(candidate_path, candidate_options(reference_path) + overrides)
    except topology.TopologyError as problem:
        results.report("FAILED", "candidate startup", reason=str(problem))
        return
    try:
        reference = topology.single(reference_path)
        try:
            for client, directory in ready:
                if "single" in client.modes:
                    compare(client, directory, "single", candidate, reference, results)
        finally:
            reference.stop()
    finally:
        candidate.stop()


def run_cluster(ready, candidate_path: Path, reference_path: Path, redis_cli: str, modes, results: Results) -> None:
    try:
        candidate = topology.cluster(candidate_path, redis_cli, options=candidate_options(reference_path))
    except (topology.TopologyError, subprocess.TimeoutExpired) as problem:
        results.report("FAILED", "candidate cluster startup", reason=str(problem))
        return
    try:
        reference = topology.cluster(reference_path, redis_cli)
        try:
            if "cluster" in modes:
                for client, directory in ready:
                    if "cluster" in client.modes:
                        compare(client, directory, "cluster", candidate, reference, results)
            if "traffic" in modes:
                rows = []
                for client, directory in ready:
                    if "traffic" in client.modes:
                        for servers, label in ((candidate, "candidate"), (reference, "reference")):
                            row = traffic(client, directory, servers, label, results)
                            rows += [row] if row else []
                if rows:
                    calls = [name.upper().replace("|", " ") for name in METADATA]
                    print_table([["client", "server", "GET+SET", *calls, "topology/command"], *rows])
        finally:
            reference.stop()
    finally:
        candidate.stop()


def run_sentinel(ready, candidate_path: Path, cache: Path, results: Results) -> None:
    """Runs sentinel.py as a separate process, because it moves into its own network namespace."""
    if not (names := [client.name for client, _ in ready if "sentinel" in client.modes]):
        return
    if not network.is_available():
        results.report("skipped", "sentinel", reason="network namespaces are not available")
        return
    started = time.monotonic()
    done = subprocess.run([sys.executable, HERE / "sentinel.py", "--server", candidate_path, "--cache", cache,
                           "--only", ",".join(names)], stdin=subprocess.DEVNULL)
    results.report("FAILED" if done.returncode else "ok", f"sentinel: {len(names)} clients", time.monotonic() - started)


def run_feed(ready, candidate_path: Path, cache: Path, results: Results) -> None:
    """Runs the package `feed` as a separate process, because it needs the packages of redis-py."""
    if not (names := [client.name for client, _ in ready if "feed" in client.modes]):
        return
    if topology.which("redis-cli") is None:
        results.report("skipped", "feed", reason="redis-cli not found")
        return
    redis_py = [client for client in CLIENTS if client.name == "redis-py"]
    for _, directory in install_all(redis_py, cache, results):
        started, python = time.monotonic(), directory.resolve() / "venv/bin/python"
        done = subprocess.run([python, "-m", "feed", candidate_path, cache.resolve(), *names],
                              cwd=HERE, stdin=subprocess.DEVNULL)
        results.report("FAILED" if done.returncode else "ok", f"feed: {len(names)} clients",
                       time.monotonic() - started)


if __name__ == "__main__":
    sys.exit(main())
