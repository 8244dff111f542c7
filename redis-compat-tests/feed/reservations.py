"""Runs docs/examples/release_reservations.py against a standalone server."""

import re
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import redis
import run
import topology
from topology import wait_until

from . import Failure, require

EXAMPLE = run.HERE.parent / "docs/examples/release_reservations.py"
STREAM, GROUP, CONSUMER = "reservations:expired", "stock", "worker-1"
DOWNTIME_MS = 1000


class Shop:
    def __init__(self, stack: ExitStack, binary: Path):
        feed = re.search(r'--change-feed "(.*)"', EXAMPLE.read_text())[1]
        self.server = topology.Server(binary, "--threads", "2", "--change-feed", feed,
                                      "--appendonly", "yes", "--appendfsync", "always")
        stack.callback(self.server.stop)
        self.stack, self.client = stack, redis.Redis(port=self.server.port, decode_responses=True)
        self.released: Counter[str] = Counter()

    def start_consumer(self) -> None:
        url = f"redis://{topology.HOST}:{self.server.port}"
        self.consumer = subprocess.Popen([sys.executable, EXAMPLE, url], text=True,
                                         stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
        self.stack.callback(self.stop_consumer)

    def stop_consumer(self) -> None:
        self.consumer.kill()
        self.consumer.wait()

    def reserve(self, name: str, ttl_ms: int) -> None:
        """Adds a reservation that expires, one that loses an item, and one that loses both."""
        whole, part, parts = (f"reservation:{name}:{number}" for number in range(3))
        with self.client.pipeline() as transaction:
            transaction.hset(whole, mapping={f"{name}-apple": 9, f"{name}-pear": 1})
            transaction.hset(whole, f"{name}-apple", 2).pexpire(whole, ttl_ms)
            transaction.hset(part, mapping={f"{name}-plum": 3, "kept": 1})
            transaction.hpexpire(part, ttl_ms, f"{name}-plum")
            transaction.hset(parts, mapping={f"{name}-fig": 4, f"{name}-lime": 5})
            transaction.hpexpire(parts, ttl_ms, f"{name}-fig", f"{name}-lime")
            # A reservation that becomes an order is deleted, and must not be released.
            transaction.hset("reservation:sold", "sold", 1).pexpire("reservation:sold", ttl_ms)
            transaction.delete("reservation:sold").execute()
        self.released.update({f"{name}-{item}": quantity for item, quantity
                              in {"apple": 2, "pear": 1, "plum": 3, "fig": 4, "lime": 5}.items()})

    def verify(self, when: str) -> None:
        def stock() -> Counter[str]:
            return Counter({item: int(it) for item, it in self.client.hgetall("stock").items()})

        def is_released() -> bool:
            if self.consumer.poll() is not None:
                raise Failure(f"the example exited:\n{self.consumer.stderr.read()}")
            return stock() >= self.released

        wait_until(f"the reservations that expired {when} are released", is_released)
        require(stock() == self.released, f"released in excess: {stock() - self.released}")


def check(stack: ExitStack, binary: Path) -> str:
    shop = Shop(stack, binary)
    shop.start_consumer()
    shop.reserve("present", 50)
    shop.verify("with a consumer")

    shop.stop_consumer()
    length = shop.client.xlen(STREAM)
    shop.reserve("away", 50)
    wait_until("the reservations expire", lambda: shop.client.xlen(STREAM) >= length + 3)
    # The consumer also received one entry that it did not process before it stopped.
    shop.client.xreadgroup(GROUP, CONSUMER, {STREAM: ">"}, count=1)
    shop.start_consumer()
    shop.verify("while the consumer was away")

    shop.reserve("down", DOWNTIME_MS)
    shop.server.kill()
    time.sleep(DOWNTIME_MS / 1000)
    shop.server.start()
    shop.verify("while the server was down")
    return f"{len(shop.released)} items released once"
