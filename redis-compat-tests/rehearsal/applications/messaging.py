"""A chat over Pub/Sub and a consumer group of a stream, both with redis-py."""

import time

import redis

from .. import WAIT_SECONDS, require
from ..model import Message
from .base import Application, Endpoint


class MessageLost(Exception):
    """Pub/Sub delivers at most once, so a task that closes connections explains this error."""


class Chat(Application):
    """Each message must arrive once, and in order."""

    def connect(self, endpoint: Endpoint) -> None:
        super().connect(endpoint)
        self.subscription = None

    def request(self) -> None:
        try:
            if not self.subscription:
                self.subscribe()
            self.converse()
        except Exception:
            self.unsubscribe()
            raise

    def subscribe(self) -> None:
        # The new name excludes late messages for an earlier subscription.
        self.prefix = f"chat:{self.serial}:"
        self.messages: dict[str, Message] = {}
        self.subscription = self.client.pubsub()
        self.subscription.psubscribe(f"{self.prefix}*")
        self.receive("psubscribe", time.time())

    def unsubscribe(self) -> None:
        subscription, self.subscription = self.subscription, None
        if subscription:
            subscription.close()

    def converse(self) -> None:
        start, room = time.time(), f"{self.prefix}{self.random.randrange(20)}"
        lines = [Message(f"{self.serial}.{number} {self.random.choice(self.corpus.texts)}")
                 for number in range(2)]
        for line in lines:
            self.messages[line] = line
            self.client.publish(room, line)
        arrived = []
        while not all(line.received for line in lines):
            text = self.receive("pmessage", start).decode()
            require(text in self.messages, f"received {text!r:.80}, which was not published")
            self.messages[text].receive()
            arrived.append(text)
        # In a cluster, the library publishes on another node after a slot has moved.
        require(arrived == lines or self.promises.explains("TryAgainError", start)
                or self.promises.is_disrupted_since(start), f"wrong order: {arrived!r:.200}")

    def receive(self, kind: str, start: float):
        while time.time() < start + WAIT_SECONDS / 2:
            message = self.subscription.get_message(timeout=1)
            if message and message["type"] == kind:
                return message["data"]
            if not message and self.promises.explains("MessageLost", start):
                break
        raise MessageLost(f"no {kind} has arrived")

    def close(self) -> None:
        self.unsubscribe()
        super().close()


class Orders(Application):
    """A stream with two consumers. Every task meets both unread and pending entries."""

    KEY, GROUP, CONSUMERS = "orders", "billing", ["first", "second"]

    def set_up(self) -> None:
        self.client.xgroup_create(self.KEY, self.GROUP, mkstream=True)
        self.orders: dict[str, Message] = {}
        # Entry IDs. All sets but `seen` record only what the deployment must not forget.
        self.added, self.delivered, self.acknowledged, self.seen = set(), set(), set(), set()

    def request(self) -> None:
        start = time.time()
        order = Message(f"{self.serial} {self.random.choice(self.corpus.texts)}")
        self.orders[order] = order
        entry = self.client.xadd(self.KEY, {"order": order}, maxlen=500)
        if self.promises.is_durable(start):
            self.added.add(entry)
        if len(self.added) > 4:
            consumer = self.random.choice(self.CONSUMERS)
            self.process(consumer)
            self.fetch(consumer, count=3, block=10)

    def read(self, consumer: str, position: str, **options) -> list[bytes]:
        entries = read_group(self.client, self.GROUP, consumer, self.KEY, position, **options)
        for entry, fields in entries:
            order = fields.get(b"order", b"").decode()
            require(order in self.orders, f"entry {entry} has the fields {fields!r:.80}")
            require(entry not in self.acknowledged, f"entry {entry} was delivered after XACK")
            if entry not in self.seen:
                self.seen.add(entry)
                self.orders[order].receive()
        return [entry for entry, _ in entries]

    def fetch(self, consumer: str, **options) -> None:
        start = time.time()
        for entry in self.read(consumer, ">", **options):
            require(entry not in self.delivered, f"entry {entry} was delivered as new twice")
            if self.promises.is_durable(start):
                self.delivered.add(entry)

    def process(self, consumer: str) -> None:
        start = time.time()
        if entries := self.read(consumer, "0"):
            self.added.difference_update(entries)
            # Outside a cluster, this pipeline is a transaction.
            pipeline = self.client.pipeline()
            pipeline.xack(self.KEY, self.GROUP, *entries)
            pipeline.hset("{orders}:progress", consumer, entries[-1])
            pipeline.execute()
            if self.promises.is_durable(start):
                self.acknowledged.update(entries)

    def verify(self) -> None:
        for consumer in self.CONSUMERS:
            self.fetch(consumer)
            self.process(consumer)
        require(not self.added, f"lost {len(self.added)} entries: {sorted(self.added)[:5]}")
        pending = self.client.xpending(self.KEY, self.GROUP)["pending"]
        require(pending == 0, f"XPENDING reports {pending} entries after all were acknowledged")
        for _ in range(5):
            self.serial += 1
            self.request()


def read_group(client, group: str, consumer: str, key: str, position: str, **options) -> list:
    """Returns the entries that XREADGROUP reads from one stream."""
    try:
        reply = client.xreadgroup(group, consumer, {key: position}, **options)
    except redis.ConnectionError:
        # See findings/redis-py-dead-default-node.sh.
        if isinstance(client, redis.RedisCluster):
            client.replace_default_node()
        raise
    return reply[0][1] if reply else []
