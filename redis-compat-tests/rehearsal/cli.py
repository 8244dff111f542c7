"""Runs real applications against Tsubame while an operator performs the tasks of the guides.

Each deployment has 16 workers per node, a password and TLS, and uses 80% of its maxmemory.
See docs/internals/rehearsal.md.
"""

import argparse
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import run
from compare import ROOT, BenchError, records, tools

DEPLOYMENTS = ["standalone", "group", "cluster"]
CLIENTS = ["python-applications", "bullmq"]
# In a private mount namespace, each node gets a file system that the rehearsal can fill.
UNSHARE = ["unshare", "--map-root-user", "--mount"]


def main() -> int:
    options = parse_options()
    results = run.Results()
    if options.prepared:
        rehearse(options, results)
    else:
        prepare(options, results)
    print(f"{results.passed} passed, {results.failed} failed, {results.skipped} skipped")
    return 1 if results.failed or (options.strict and results.skipped) else 0


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("deployments", nargs="*", metavar="DEPLOYMENT",
        help=f"{', '.join(DEPLOYMENTS)} (default: all)")
    add("--server", type=Path, metavar="BIN", help="default: builds the release binary")
    add("--redis", type=Path, metavar="BIN",
        help="Redis 8.8 with TLS (default: installs it, or searches PATH)")
    add("--web-service", type=Path, metavar="BIN",
        help="that example of the Rust client (default: builds it if it is missing or stale)")
    add("--minutes", type=float, default=0, metavar="N",
        help="the minimum duration for each deployment (default: performs each task once)")
    add("--small", action="store_true", help="less data and load, for a debug binary")
    add("--strict", action="store_true", help="fails if anything is skipped")
    add("--seed", type=int, default=random.randrange(2**32))
    add("--only", default="", metavar="REGEX", help="selects the tasks between the two migrations")
    add("--prepared", choices=["mounts", "no-mounts"], help=argparse.SUPPRESS)
    options = parser.parse_args()
    if unknown := set(options.deployments) - set(DEPLOYMENTS):
        parser.error(f"no such deployment: {', '.join(sorted(unknown))}")
    for program in options.server, options.redis, options.web_service:
        if program and not os.access(program, os.X_OK):
            parser.error(f"{program} is not executable")
    return options


def prepare(options: argparse.Namespace, results: run.Results) -> None:
    """Installs the libraries, and runs the script again with them. Returns only if it cannot."""
    redis = options.redis or tools.find_peer("Redis")
    programs = {name: shutil.which(name) for name in ("redis-cli", "openssl", "node", "npm")}
    if missing := [name for name, path in {**programs, "redis-server": redis}.items() if not path]:
        return results.report("skipped", "rehearsal", reason=f"{', '.join(missing)} not found")
    clients = [client for client in run.CLIENTS if client.name in CLIENTS]
    ready = {client.name: directory
             for client, directory in run.install_all(clients, run.default_cache(), results)}
    if len(ready) < len(clients):
        return
    try:
        server = options.server or tools.build("tsubame")
        web_service = options.web_service or build_web_service()
        for package in records.BOTOCORE, records.GEONAMES:
            tools.download_wheel(*package)
    except (BenchError, OSError) as error:
        return results.report("FAILED", "preparation", reason=str(error))
    launcher = UNSHARE if can_mount() else []
    command = [*launcher, ready["python-applications"] / "venv/bin/python", *sys.argv,
               "--server", server.absolute(), "--redis", redis.absolute(),
               "--web-service", web_service.absolute(),
               "--prepared", "mounts" if launcher else "no-mounts"]
    sys.stdout.flush()
    os.execvp(command[0], command)


def build_web_service() -> Path:
    """Reuses the build of `cargo test --workspace`. Cargo would repeat it with other features."""
    program, client = tools.TARGET / "debug/examples/web_service", ROOT / "client"
    sources = [ROOT / "Cargo.lock", client / "Cargo.toml", client / "examples/web_service.rs",
               *client.glob("src/**/*.rs")]
    if not program.exists() or program.stat().st_mtime < max(it.stat().st_mtime for it in sources):
        command = "cargo build --locked --package tsubame-client --example web_service"
        if subprocess.run(command.split(), cwd=ROOT).returncode != 0:
            raise BenchError("could not build the example web_service")
    return program


def can_mount() -> bool:
    probe = [*UNSHARE, "mount", "-t", "tmpfs", "tmpfs", tempfile.gettempdir()]
    try:
        return subprocess.run(probe, capture_output=True).returncode == 0
    except OSError:
        return False


def rehearse(options: argparse.Namespace, results: run.Results) -> None:
    from .data import Corpus
    from .schedule import Rehearsal

    # Unwind, so that the servers are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    print(f"seed: {options.seed}", flush=True)
    corpus = Corpus(options.small)
    for name in options.deployments or DEPLOYMENTS:
        Rehearsal(name, options, corpus, results).run()
