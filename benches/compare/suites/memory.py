"""Measures resident memory. Each round loads the data set into new servers."""

import random
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from .. import BenchError, records, resp
from ..server import Product, connections, running
from ..session import MEMORY_ROUNDS, Session
from ..workloads import MILLION, key_name
from .suite import Suite

# Tsubame releases the code pages of its startup after one second. A baseline from before that would
# make its growth look smaller.
SETTLE_SECONDS = 2
# Tsubame compresses idle strings, and the allocators need time to return their unused pages.
RECORDS_IDLE_SECONDS = 30
FIELDS = [arg for n in range(10) for arg in (b"field%03d" % n, b"v" * 16)]
MEMBERS = [arg for n in range(10) for arg in (b"%d" % (n * 3), b"member%02d" % n)]

# The name, the number of items, and the command that adds an item. See `resp.encode_series`.
ITEMS = [
    ("String of 32 bytes", MILLION, ("SET", key_name, "x" * 32)),
    ("String of 32 bytes with expiry", MILLION, ("SET", key_name, "x" * 32, "EX", 100_000)),
    ("Integer", MILLION, ("SET", key_name, lambda n: n)),
    ("String of 1 KiB", 200_000, ("SET", key_name, lambda _: random.randbytes(1024))),
    ("Hash with 10 fields", 100_000, ("HSET", key_name, *FIELDS)),
    ("Field of one hash", MILLION, ("HSET", "hash", lambda n: b"field:%010d" % n, "v" * 16)),
    ("Sorted set with 10 members", 100_000, ("ZADD", key_name, *MEMBERS)),
    ("Member of one sorted set", MILLION,
     ("ZADD", "zset", lambda n: n * 7 % MILLION, lambda n: b"member:%010d" % n)),
    ("Integer in one list", MILLION, ("RPUSH", "list", lambda n: n)),
    ("String in one set", MILLION, ("SADD", "set", lambda n: b"member:%010d" % n)),
    ("Integer in one set", MILLION, ("SADD", "set", lambda n: n * 3)),
    ("Stream entry with 2 fields", MILLION,
     ("XADD", "stream", "*", "temp", lambda n: n % 50, "hum", lambda n: n % 90)),
]

RECORDS = {
    "Cities as hashes": records.cities_as_hashes,
    "Cities as JSON strings": records.cities_as_json,
    "API objects as JSON strings": records.api_objects_as_json,
}


def run_per_item(session: Session) -> None:
    for cell, full_count, command in ITEMS:
        if session.wants(cell):
            count = session.count(full_count)
            with session.reporting_failure(f"memory: {cell}"):
                measure_growth(session, session.products, cell, count,
                               resp.encode_series(command, count))
    for cell in filter(session.wants, RECORDS):
        try:
            requests = RECORDS[cell]()
        except BenchError as error:
            session.results.add_skipped(f"{cell} ({error})")
            continue
        count = session.count(len(requests))
        with session.reporting_failure(f"memory: {cell}"):
            measure_growth(session, session.products, cell, count, requests[:count],
                           RECORDS_IDLE_SECONDS)


def measure_growth(session: Session, products: list[Product], cell: str, items: int,
                   requests: Iterable[bytes], idle_seconds: float = SETTLE_SECONDS) -> None:
    """Records the memory per item. The servers of all rounds run together, to share the waiting."""
    samples = {product.name: [] for product in products}
    with running(products * session.memory_rounds) as servers:
        time.sleep(session.seconds(SETTLE_SECONDS))
        empty = [server.resident_bytes() for server in servers]
        resp.load(connections(servers), requests)
        time.sleep(session.seconds(idle_seconds))
        for server, before in zip(servers, empty):
            samples[server.name].append({"item_bytes": (server.resident_bytes() - before) / items})
    session.record(cell, samples)


@dataclass(frozen=True)
class Case:
    name: str
    options: str
    commands: Callable[[Session], Iterable]
    idle_seconds: float = SETTLE_SECONDS


def delete_most(session: Session):
    keys = range(session.count(600_000))
    yield from ((b"SET", b"k:%d" % n, random.randbytes(400)) for n in keys)
    yield from ((b"DEL", b"k:%d" % n) for n in keys if n % 10)


def shift_value_sizes(session: Session):
    for size in 400, 1600, 6400:
        for n in range(session.count(100 * MILLION // (size + 60))):
            yield b"SET", b"%d:%d" % (size, n), random.randbytes(size)


def fill_last_database(session: Session):
    yield "SELECT", 9999
    yield from (("SET", f"k{n}", "v") for n in range(session.count(3000)))


def push_jobs(session: Session):
    job = ('{"class":"Mailer::DeliveryJob","queue":"default","retry":true,"args":[{"user_id":%d,'
           '"template":"weekly_digest","locale":"en","timezone":"UTC"}],"jid":"%024x",'
           '"created_at":%d}')
    rng = random.Random(1)
    for n in range(session.count(200_000)):
        fields = (rng.randrange(MILLION), rng.getrandbits(96), 1_790_000_000 + n // 50)
        yield "LPUSH", "queue", job % fields


DEFRAG = ("--activedefrag yes --active-defrag-ignore-bytes 10mb --active-defrag-cycle-min 10 "
          "--active-defrag-threshold-lower 5 --active-defrag-threshold-upper 20")
EVICTING = f"{DEFRAG} --maxmemory 100m --maxmemory-policy allkeys-random"
MEMORY_CASES = [
    Case("Empty server", "", lambda _: ()),
    Case("After deleting 90%, default settings", "", delete_most, 15),
    Case("After deleting 90%, with defragmentation", DEFRAG, delete_most, 25),
    Case("Shifting value sizes, after 5 s", EVICTING, shift_value_sizes, 5),
    Case("Shifting value sizes, after 25 s", EVICTING, shift_value_sizes, 25),
    Case("3,000 keys in database 9999", "--databases 10000", fill_last_database),
    Case("200,000 jobs in a compressed list", "--list-compress-depth 1", push_jobs),
]


def run_cases(session: Session) -> None:
    for case in MEMORY_CASES:
        if session.wants(case.name):
            with session.reporting_failure(f"memory-cases: {case.name}"):
                run_case(session, case)


def run_case(session: Session, case: Case) -> None:
    products = [product.with_options(*case.options.split()) for product in session.products]
    samples = {product.name: [] for product in products}
    # The rounds run one after another, because defragmentation needs CPU time.
    for _ in range(session.memory_rounds):
        with running(products) as servers:
            resp.load(connections(servers), map(resp.encode, case.commands(session)))
            time.sleep(session.seconds(case.idle_seconds))
            for server in servers:
                samples[server.name].append({"resident_mb": server.resident_bytes() / 1e6})
    session.record(case.name, samples)


PER_ITEM = Suite(
    "Memory",
    "The growth of resident memory, divided by the number of items. Each of the "
    f"{MEMORY_ROUNDS} rounds has its own servers. The synthetic data sets have 100,000 to one "
    "million items of equal size, and keys of 16 bytes. The growth includes fixed costs, which "
    "matter for a small data set: the list takes only 5 to 8 MB. The real records vary in size, "
    f"and are measured after {RECORDS_IDLE_SECONDS} idle seconds. They are the GeoNames cities in "
    f"the Python package `{' '.join(records.GEONAMES)}`, and the types of the AWS API descriptions "
    f"in `{' '.join(records.BOTOCORE)}`. The hashes omit the alternate names of a city.",
    run_per_item)

CASES = Suite(
    "Memory in special cases",
    "The resident memory of the whole process. The deletion cases write 600,000 "
    "values of 400 bytes, delete nine of every ten, and wait for 15 s with default settings or "
    f"25 s with `{DEFRAG}`. The shifting cases write about 100 MB each of values of 400, 1,600 "
    "and 6,400 bytes, with a limit of 100 MB, `allkeys-random` and the same defragmentation "
    "settings. The list has `list-compress-depth 1`.",
    run_cases)
