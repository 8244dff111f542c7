"""Measures jobs of the BullMQ queue library."""

import json
import shutil
from pathlib import Path

from .. import generators, tools
from ..server import Server, running
from ..session import Session, Skipped
from .suite import Suite

CELL = "BullMQ jobs"
SECONDS = 2


def run(session: Session) -> None:
    if not session.wants(CELL):
        return
    if not (tools.on_path("node") and tools.on_path("npm")):
        raise Skipped("node or npm not found")
    project = tools.install_bullmq()
    # Node.js resolves imports relative to the program.
    program = shutil.copy(Path(__file__).with_suffix(".mjs"), project)
    version = json.loads((project / "package.json").read_text())["dependencies"]["bullmq"]
    node = tools.run("node", "--version").strip()
    session.results.run["details"]["BullMQ"] = f"{version} on Node.js {node}"

    def send_load(server: Server) -> tuple[int, float]:
        output = tools.run("node", program, server.port, session.seconds(SECONDS),
                           timeout=generators.TIMEOUT_SECONDS)
        report = json.loads(output.splitlines()[-1])
        return report["jobs"], report["seconds"]

    def measure(server: Server) -> dict[str, float]:
        server.connection.call("FLUSHALL", "SYNC")
        return generators.rates([server], lambda: send_load(server))

    with running(session.products) as servers:
        session.alternate(CELL, servers, measure)


SUITE = Suite(
    "BullMQ",
    "One Node.js process adds jobs and processes them with a concurrency of 50. A request is one "
    "job, from its creation to its completion. Node.js usually limits the throughput.",
    run)
