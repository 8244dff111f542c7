"""Measures CPU time across the commands and settings that applications use."""

import resource
import time
from contextlib import ExitStack

from ...session import ROUNDS_MIN, Session, round_order
from ..suite import Suite
from . import requests
from .cells import CELLS, Cell
from .deployment import Deployment

# The duration of one round on the slowest server. CPU time would not bound a cell that waits for
# the disk or the client.
ROUND_SECONDS = 0.06
# After this time without use, Tsubame has made the values of a cell compact.
IDLE_SECONDS = 15


def run(session: Session) -> None:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    for cell in CELLS:
        if session.wants(cell.name):
            with session.reporting_failure(f"breadth: {cell.name}"), ExitStack() as stack:
                run_cell(session, cell, stack)


def run_cell(session: Session, cell: Cell, stack: ExitStack) -> None:
    load, rounds = requests.load(cell), session.rounds or ROUNDS_MIN
    deployments = [Deployment(product, cell, load, stack) for product in session.products]
    if cell.mode == "idle":
        time.sleep(session.seconds(IDLE_SECONDS))
        count = len(load) // rounds
    elif cell.mode == "settle":
        count = len(load)
    else:
        count = warm_up(deployments, session.seconds(ROUND_SECONDS))
    samples = {deployment.name: [] for deployment in deployments}
    for index in range(rounds):
        before = {it: it.cpu_seconds() for it in deployments}
        used = {it: it.send(count) for it in round_order(deployments, index)}
        if cell.mode == "settle":
            time.sleep(session.seconds(IDLE_SECONDS))
            used = {it: it.cpu_seconds() - before[it] for it in deployments}
        for deployment, seconds in used.items():
            samples[deployment.name].append({"cpu_us": seconds / count / cell.depth * 1e6})
    for deployment in deployments:
        deployment.check_errors()
    session.record(cell.name, samples)


def warm_up(deployments: list[Deployment], seconds: float) -> int:
    """Returns the number of batches that take the slowest server this much time."""
    def duration(deployment: Deployment) -> float:
        started = time.monotonic()
        deployment.send(count)
        return time.monotonic() - started - deployment.silence_seconds

    count = requests.CONNECTIONS
    # The minimum of two attempts keeps a single stall from shortening all rounds.
    while (used := max(min(duration(it), duration(it)) for it in deployments)) < seconds / 8:
        count *= 3
    return max(requests.CONNECTIONS, int(count * seconds / used))


SUITE = Suite(
    "Breadth",
    f"[{len(CELLS)} workloads](../benches/compare/suites/breadth/cells.py) of the kinds that "
    f"applications send, in pipelines over {requests.CONNECTIONS} connections. Each starts new "
    "servers, which all receive the same bytes. A request can have several commands.",
    run)
