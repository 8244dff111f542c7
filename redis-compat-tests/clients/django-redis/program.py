"""Runs BullMQ and RQ in database 0 while django-redis writes five times maxmemory into database 1.

A separate server with the same maxmemory receives the same cache lookups, and has no queues.
"""

import itertools
import logging
import random
import subprocess
import sys
import tempfile
from pathlib import Path

import redis
from django.conf import settings
from django.core.cache import caches
from rq import Queue, SimpleWorker
from transcript import done

HOST, SHARED_PORT, SEPARATE_PORT = sys.argv[2:]
HERE = Path(__file__).resolve().parent
PAGES, PAGE_BYTES = 20_000, 40_000
# The popularity of the pages follows Zipf's law.
WEIGHTS = list(itertools.accumulate(rank ** -0.8 for rank in range(1, PAGES + 1)))
ROUNDS, BACKLOG, TTL_SECONDS = 10, 20, 3600


class Cache:
    def __init__(self, name: str):
        self.cache, self.hits, self.misses = caches[name], 0, 0

    def serve(self, pages: dict[int, bytes]) -> None:
        found = self.cache.get_many(pages)
        assert found.items() <= pages.items(), "the cache returned a wrong page"
        self.cache.set_many({key: page for key, page in pages.items() if key not in found}, TTL_SECONDS)
        self.hits += len(found)
        self.misses += len(pages) - len(found)

    def hit_ratio(self) -> float:
        return self.hits / (self.hits + self.misses)


def run_rq(queue: Queue) -> None:
    SimpleWorker([queue], connection=queue.connection).work(burst=True, logging_level="WARNING")


def run(bullmq: subprocess.Popen) -> None:
    connection = redis.Redis(HOST, int(SHARED_PORT), socket_timeout=None)
    maxmemory = connection.info("memory")["maxmemory"]
    # The backlogs and the locks stay unused, so LRU would evict them first.
    reports, mail = (Queue(name, connection=connection) for name in ("reports", "mail"))
    jobs = [reports.enqueue(hex, number) for number in range(BACKLOG)]
    locks = [connection.lock(f"lock:{number}", TTL_SECONDS, blocking=False) for number in range(BACKLOG)]
    assert all(lock.acquire() for lock in locks)

    shared, separate, rng = Cache("shared"), Cache("separate"), random.Random(0)
    for number in range(1, ROUNDS + 1):
        print(number, file=bullmq.stdin, flush=True)
        jobs.append(mail.enqueue(hex, len(jobs)))
        run_rq(mail)
        assert bullmq.stdout.readline() == f"{number}\n", "BullMQ did not complete a job"
        while shared.misses * PAGE_BYTES < 5 * maxmemory * number / ROUNDS:
            keys = rng.choices(range(PAGES), cum_weights=WEIGHTS, k=8)
            # The pages cannot be compressed. The servers take turns, so their keys age alike.
            pages = {key: random.Random(key).randbytes(PAGE_BYTES) for key in keys}
            shared.serve(pages)
            separate.serve(pages)

    run_rq(reports)
    lost = {"BullMQ jobs": BACKLOG + ROUNDS - int(bullmq.communicate()[0] or ROUNDS),
            "RQ jobs": sum(job.return_value() != hex(number) for number, job in enumerate(jobs)),
            "locks": sum(not lock.owned() for lock in locks)}
    assert not any(lost.values()), f"lost: {lost}"
    assert connection.info("stats")["evicted_keys"] * PAGE_BYTES > 3 * maxmemory, "the cache did not overflow"
    ratios = f"{shared.hit_ratio():.1%}, and {separate.hit_ratio():.1%} on the separate server"
    assert shared.hit_ratio() >= separate.hit_ratio() - 0.02, f"the hit ratio is {ratios}"
    print(f"hit ratio {ratios}")


settings.configure(CACHES={name: {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"redis://{HOST}:{port}/1",
                                  "OPTIONS": {"SOCKET_TIMEOUT": 120, "SOCKET_CONNECT_TIMEOUT": 120}}
                           for name, port in (("shared", SHARED_PORT), ("separate", SEPARATE_PORT))})
with tempfile.TemporaryFile("a+") as log:
    logging.basicConfig(stream=log, level=logging.WARNING)
    logging.captureWarnings(True)
    node = subprocess.Popen(["node", HERE / "jobs.mjs", HOST, SHARED_PORT, str(BACKLOG)], cwd=HERE.parent / "bullmq",
                            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True)
    try:
        run(node)
    finally:
        node.kill()
        log.seek(0)
        print(warnings := log.read(), file=sys.stderr)
assert not warnings, "a library has warned"
done()
