"""A shop that consumes a change feed with a consumer group of redis-py."""

import time

from .. import WAIT_SECONDS, require
from ..model import FeedCopy
from .base import Application, Endpoint
from .messaging import read_group

# The longer ones expire in the middle of a task.
RESERVATION_TTLS_MS = [20, 200, 1000, 5000]


class Checkout(Application):
    """Writes carts and expiring reservations, and rebuilds both from the feed alone."""

    # The slot of this stream moves when the cluster gets a fourth shard.
    STREAM, GROUP, CONSUMER = "feed:checkout", "warehouse", "first"
    FEED = f"{STREAM} match=cart:* match=reservation:* maxlen=500"
    CARTS = [f"cart:{number}" for number in range(12)]

    def connect(self, endpoint: Endpoint) -> None:
        super().connect(endpoint)
        self.is_cluster = endpoint.kind == "cluster"

    def set_up(self) -> None:
        self.client.xgroup_create(self.STREAM, self.GROUP, mkstream=True)
        self.copy = FeedCopy(self.promises, self.is_cluster)
        # The keys that may exist on the server or in the copy.
        self.keys = set(self.CARTS)

    def request(self) -> None:
        """Every task meets both unread and pending entries."""
        self.process()
        self.read(">", block=10)
        cart, city = self.random.choice(self.CARTS), self.random.choice(self.corpus.cities)["name"]
        if self.random.random() < 0.2:
            with self.copy.change(cart):
                self.client.delete(cart)
        with self.copy.write(cart, city) as value:
            self.client.hset(cart, mapping={"last": value, f"item-{self.serial % 5}": city})
        self.keys.add(reservation := f"reservation:{self.serial}")
        with self.copy.write(reservation, city) as value:
            self.client.set(reservation, value, px=self.random.choice(RESERVATION_TTLS_MS))

    def read(self, position: str, **options) -> list[tuple]:
        return read_group(self.client, self.GROUP, self.CONSUMER, self.STREAM, position, **options)

    def process(self) -> None:
        if entries := self.read("0"):
            for entry, fields in entries:
                self.copy.apply(entry, decode(fields))
            self.client.xack(self.STREAM, self.GROUP, *(entry for entry, _ in entries))

    def verify(self) -> None:
        """Delivery is asynchronous, so this consumes the feed until nothing is missing."""
        def consume() -> None:
            self.read(">", block=10)
            self.process()

        deadline = time.time() + WAIT_SECONDS / 2
        while self.copy.awaited:
            require(time.time() < deadline, f"the feed lacks {sorted(self.copy.awaited)[:5]}")
            consume()
        for key in sorted(self.keys):
            # Reading thousands of keys takes time in which nothing consumes the feed.
            deadline = time.time() + WAIT_SECONDS / 2
            while not self.copy.agrees(key, value := self.read_key(key)):
                require(time.time() < deadline,
                        f"{key} is {value}, but {self.copy.values.get(key)} in the copy")
                consume()
            if value is None and key not in self.CARTS:
                self.keys.remove(key)

    def read_key(self, key: str) -> dict | str | None:
        if key in self.CARTS:
            return decode(self.client.hgetall(key)) or None
        value = self.client.get(key)
        return value and value.decode()


def decode(fields: dict[bytes, bytes]) -> dict[str, str]:
    return {name.decode(): value.decode() for name, value in fields.items()}
