"""Measures saves, restarts and full syncs of idle records, in both snapshot formats."""

import json
import random
import time
from pathlib import Path

from .. import resp
from ..server import Server, connections, running, wait_until
from ..session import Session
from .operations import check_keys
from .suite import Suite

KEYS = 2_000_000
OPTIONS = ("--repl-diskless-sync-delay", 0, "--auto-aof-rewrite-percentage", 0)
# Values become idle after 10 seconds. A server is then quiet if it uses less than this part of a CPU.
IDLE_SECONDS, QUIET_SHARE = 12, 0.02
STEP_SECONDS_MAX = 600


def run(session: Session) -> None:
    keys = session.keys or session.count(KEYS)
    products = [it.with_options(*OPTIONS, "--appendonly", "yes") for it in session.products]
    with running(products) as servers:
        for server in servers:
            wait_until_loaded(server)
        resp.load(connections(servers), requests(keys))
        samples = {server.name: [restart(session, server)] for server in servers}
        session.record(f"Start from an AOF, {keys:,} keys", samples)
        for server in servers:
            server.connection.call("CONFIG", "SET", "appendonly", "no")
            server.product = server.product.with_options("--appendonly", "no")
        ours, *peers = servers
        steps = {"BGSAVE": save, "Full sync": synchronize, "Start from a snapshot": restart}
        theirs = {step: {peer.name: [measure(session, peer)] for peer in peers}
                  for step, measure in steps.items()}
        for name in "auto", "native":
            ours.connection.call("CONFIG", "SET", "rdb-format", name)
            ours.product = ours.product.with_options("--rdb-format", name)
            for step, measure in steps.items():
                session.record(f"{step}, {keys:,} keys, `rdb-format {name}`",
                               {ours.name: [measure(session, ours)], **theirs[step]})


def requests(keys: int):
    """Yields JSON strings with a TTL, hashes and counters, and a few long lists and sorted sets."""
    rng = random.Random(1)
    words = ["".join(rng.choices("abcdefghiklmnoprstu", k=rng.randint(3, 9))) for _ in range(5000)]

    def record(number: int) -> dict:
        first, last, street, city = rng.choices(words, k=4)
        return {"id": number, "name": f"{first} {last}", "email": f"{first}@{last}.example",
                "address": f"{number % 200} {street} Road", "city": city,
                "updated_at": f"2026-{number % 9 + 1:02}-{number % 27 + 1:02}T08:{number % 53:02}:00Z",
                "tier": rng.choice(["basic", "plus", "business"]), "key": f"{rng.getrandbits(64):x}"}

    for number in range(keys):
        if number % 10 < 4:
            yield resp.encode(["SET", f"user:{number}", json.dumps(record(number)), "EX", 86400])
        elif number % 10 < 7:
            fields = (word for pair in record(number).items() for word in pair)
            yield resp.encode(["HSET", f"session:{number}", *fields])
        else:
            yield resp.encode(["SET", f"counter:{number}", number])
        if number % 10 == 0:
            yield resp.encode(["RPUSH", f"jobs:{number % 70}", json.dumps(record(number))])
            yield resp.encode(["ZADD", f"scores:{number % 1000}", rng.randrange(10**6), number])


def save(_: Session, server: Server) -> dict[str, float]:
    def is_saved() -> bool:
        return server.connection.info("INFO", "persistence")["rdb_bgsave_in_progress"] == "0"

    started, cpu = time.monotonic(), cpu_seconds(server)
    server.connection.call("BGSAVE")
    wait_until(is_saved, f"the save of {server.name}", STEP_SECONDS_MAX)
    return {"seconds": time.monotonic() - started, "cpu_seconds": cpu_seconds(server) - cpu,
            "file_mb": Path(server.directory.name, "dump.rdb").stat().st_size / 2**20}


def synchronize(session: Session, server: Server) -> dict[str, float]:
    def is_synchronized() -> bool:
        return replica.connection.info("INFO", "replication")["master_link_status"] == "up"

    with running([server.product]) as [replica]:
        wait_until_loaded(replica)
        started, cpu = time.monotonic(), cpu_seconds(server)
        replica.connection.call("REPLICAOF", "127.0.0.1", server.port)
        wait_until(is_synchronized, f"the replica of {server.name}", STEP_SECONDS_MAX)
        seconds, cpu = time.monotonic() - started, cpu_seconds(server) - cpu
        check_keys(replica, server.connection.call("DBSIZE"))
        settle(session, replica)
        return {"seconds": seconds, "cpu_seconds": cpu + cpu_seconds(replica)}


def restart(session: Session, server: Server) -> dict[str, float]:
    keys = server.connection.call("DBSIZE")
    server.end_process()
    started = time.monotonic()
    server.restart(server.product)
    wait_until_loaded(server)
    seconds = time.monotonic() - started
    check_keys(server, keys)
    settle(session, server)
    return {"seconds": seconds, "cpu_seconds": cpu_seconds(server),
            "peak_mb": server.peak_resident_bytes() / 2**20}


def cpu_seconds(server: Server) -> float:
    """Includes the children that have ended."""
    info = server.connection.info("INFO", "cpu")
    return server.cpu_seconds() + sum(float(info[f"used_cpu_{it}_children"]) for it in ("sys", "user"))


def wait_until_loaded(server: Server) -> None:
    wait_until(lambda: server.connection.info("INFO", "persistence")["loading"] == "0",
               f"{server.name} to load its data", STEP_SECONDS_MAX)


def settle(session: Session, server: Server) -> None:
    def is_quiet() -> bool:
        before = server.cpu_seconds()
        time.sleep(1)
        return server.cpu_seconds() - before < QUIET_SHARE

    time.sleep(session.seconds(IDLE_SECONDS))
    wait_until(is_quiet, f"{server.name} to become idle", STEP_SECONDS_MAX)


SUITE = Suite(
    "Recovery",
    "Two fifths of the keys are JSON strings with a TTL, and the others are hashes and counters. A "
    "few long lists and sorted sets have one element for every ten keys. Each step is measured once. "
    "Its duration ends when all keys are served, and its CPU time when the loading server is idle "
    "again. That time includes child processes, and both sides of a full sync.",
    run)
