"""Writes strings, hashes and JSON documents at a low rate."""

import itertools
import random
import re
import threading
from collections import Counter

import redis
from topology import wait_until

from . import PREFIX, require

TAGS = 24
PAUSE_SECONDS = 0.005
HOUR_MS = 3_600_000
SCRIPT = """
redis.call('SET', KEYS[1], ARGV[1])
redis.call('HSET', KEYS[2], 'script', redis.call('INCR', KEYS[3]))
if ARGV[2] == '1' then redis.call('DEL', KEYS[1]) end
"""
ERRORS = (redis.RedisError, redis.exceptions.RedisClusterException)
# The replies that a missing key or a fault can cause.
EXPECTED = re.compile("no such key|doesn't exist|at the root|NOREPLICAS|previous errors")


class Workload:
    def __init__(self, client: redis.Redis | redis.RedisCluster, seed: int):
        self.client, self.random = client, random.Random(seed)
        # The acknowledged keys that are written once, with a short TTL, and their values.
        self.expiring: dict[str, str] = {}
        self.numbers = itertools.count()
        self.writes = 0
        self.errors: Counter[str] = Counter()
        self.unexpected: list[str] = []
        self.stopping = threading.Event()

    def __enter__(self) -> None:
        self.stopping.clear()
        self.thread = threading.Thread(target=self.run)
        self.thread.start()

    def __exit__(self, *_) -> None:
        self.stopping.set()
        self.thread.join()

    def work(self, writes: int) -> None:
        """Waits until this many further writes are acknowledged."""
        goal = self.writes + writes
        wait_until("the writer makes progress", lambda: self.writes >= goal or self.unexpected)
        require(not self.unexpected, f"unexpected errors: {self.unexpected[:5]}")

    def run(self) -> None:
        while not self.stopping.wait(PAUSE_SECONDS):
            try:
                self.write(f"{{{self.random.randrange(TAGS)}}}")
                self.writes += 1
            except ERRORS as error:
                self.errors[f"{type(error).__name__}: {error}"[:150]] += 1
                if type(error) is redis.ResponseError and not EXPECTED.search(str(error)):
                    self.unexpected.append(str(error))

    def write_expiring(self, client: redis.Redis, tag: str, ttl_ms: int) -> None:
        key = f"{PREFIX}{tag}:once:{next(self.numbers)}"
        client.set(key, value := f"value of {key}", px=ttl_ms)
        self.expiring[key] = value

    def write(self, tag: str) -> None:
        rng = self.random

        def key(kind: str) -> str:
            return f"{PREFIX}{tag}:{kind}:{rng.randrange(2)}"

        string, fields, document, counter = map(key, ("string", "hash", "json", "counter"))
        kind = rng.choice(["string", "hash", "json"])
        value, field = rng.randbytes(rng.choice([4, 40, 200])).hex(), rng.choice("abcd")
        ttl = rng.choice([rng.randrange(1, 20), rng.randrange(20, 400), HOUR_MS])
        commands = [
            ("SET", string, value), ("SET", string, value, "PX", ttl), ("APPEND", string, "é"),
            ("MSET", string, value, key("string"), ""), ("GETDEL", string), ("INCR", counter),
            ("HSET", fields, field, value), ("HSET", fields, "a", value, "b", "", "c", 1),
            ("HDEL", fields, field), ("HPEXPIRE", fields, ttl, "FIELDS", 2, field, "script"),
            ("HSETEX", fields, "PX", ttl, "FIELDS", 1, field, value),
            ("JSON.SET", document, "$", f'{{"n": 1, "list": [], "text": "{value}"}}'),
            ("JSON.NUMINCRBY", document, "$.n", 1), ("JSON.ARRAPPEND", document, "$.list", 1),
            ("JSON.DEL", document, rng.choice(["$.text", "$"])),
            ("PEXPIRE", key(kind), ttl), ("PERSIST", key(kind)),
            (rng.choice(["DEL", "UNLINK"]), key(kind)),
            # Keys also leave and enter the pattern of the feed.
            ("RENAME", *rng.sample([f"{PREFIX}{tag}:{kind}:0", f"{PREFIX}{tag}:{kind}:1",
                                    f"other:{tag}:{kind}"], 2)),
            ("EVAL", SCRIPT, 3, string, fields, counter, value, rng.randrange(2))]
        choice = rng.random()
        if choice < 0.1:
            self.write_expiring(self.client, tag, rng.randrange(1, 400))
        elif choice < 0.11:
            self.client.execute_command(*rng.choice([("SADD", key("type"), field),
                                                     ("SET", key("size"), "x" * 70_000)]))
        elif choice < 0.25:
            with self.client.pipeline(transaction=True) as transaction:
                for command in rng.sample(commands, 3):
                    transaction.execute_command(*command)
                transaction.execute(raise_on_error=False)
        else:
            self.client.execute_command(*rng.choice(commands))
