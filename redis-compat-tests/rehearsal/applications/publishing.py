"""A site generator that uses the commands of Redis 8.12 and Valkey 9.2, which Redis 8.8 lacks."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import redis
from redis.exceptions import AskError, MovedError

from .. import require
from ..model import Model
from .base import Application
from .web import LONG_TTL_SECONDS

QUEUES = IDLE, WAITING, ACTIVE = "{builds}:idle", "{builds}:waiting", "{builds}:active"
READ_QUEUES = """
local function read(key) return redis.call('ZRANGE', key, 0, -1, 'WITHSCORES') end
return {read(KEYS[1]), read(KEYS[2]), read(KEYS[3])}
"""
BLOCK_SECONDS = 1
REVISION = "revision"


class Publishing(Application):
    """Cache tags with member TTLs, a queue of recurring builds, and a revision counter."""

    TAGS = ["{tags}:news", "{tags}:sports"]
    # The score of an article in the queues is its position here.
    ARTICLES = [f"article-{number}" for number in range(10)]

    def set_up(self) -> None:
        self.tags = Model(self.promises)
        self.client.zadd(IDLE, {article: score for score, article in enumerate(self.ARTICLES)})
        # The queue of each article. It is empty while the result of a move is uncertain.
        self.places = dict.fromkeys(self.ARTICLES, IDLE)
        self.client.set(REVISION, 0)
        self.revision_min = self.revision_max = 0

    def request(self) -> None:
        self.check_tags()
        self.tag(self.random.choice(self.TAGS), self.random.choice(self.ARTICLES))
        self.build()
        self.increment_revision()

    def tag(self, tag: str, article: str) -> None:
        start, key, members = time.time(), f"{tag} {article}", ("MEMBERS", 1, article)
        with self.tags.write(key, True, LONG_TTL_SECONDS):
            self.client.execute_command("SADDEX", tag, "EX", LONG_TTL_SECONDS, *members)
        # SEXPIRE has no effect if a failover has lost the member.
        if self.promises.is_durable(start) and (ttl := self.random.choice([1, 1, 5, None])):
            with self.tags.write(key, True, ttl):
                self.client.execute_command("SEXPIRE", tag, ttl, *members)

    def check_tags(self) -> None:
        start, members = time.time(), ("MEMBERS", len(self.ARTICLES), *self.ARTICLES)
        common = {member.decode() for member in self.client.sinter(self.TAGS)}
        for article in {*self.ARTICLES, *common}:
            possible = [self.tags.possible(f"{tag} {article}", start) for tag in self.TAGS]
            if article in common:
                require(all(True in it for it in possible), f"SINTER has the expired {article}")
            else:
                require(any(None in it for it in possible), f"SINTER lacks {article}")
        for tag in self.TAGS:
            ttls = self.client.execute_command("STTL", tag, *members)
            for article, ttl in zip(self.ARTICLES, ttls, strict=True):
                self.tags.check_ttl(f"{tag} {article}", ttl, start)

    def build(self) -> None:
        start, expected = time.time(), self.read_queues()
        self.places, moved = {}, {}
        # Also empty the waiting queue after an interruption, or the worker would not block again.
        for queue, count_max in (WAITING, 0), (ACTIVE, 3):
            if list(expected.values()).count(queue) > count_max:
                moved |= self.move("ZMOVE", queue, IDLE, "BYSCORE", "-inf", "+inf")
        with ThreadPoolExecutor(1) as worker:
            taken = worker.submit(self.move, "BZMOVE", WAITING, ACTIVE, "MIN", BLOCK_SECONDS)
            # The worker usually blocks in this time.
            time.sleep(0.005)
            moved |= self.move("ZMOVE", IDLE, WAITING, self.random.choice(["MIN", "MAX"]))
            is_late = time.time() > start + BLOCK_SECONDS / 2
        require(taken.result() or is_late or self.promises.is_disrupted_since(start),
                "BZMOVE has timed out after ZMOVE")
        moved |= taken.result()
        places, expected = self.read_queues(), expected | moved
        # If a reply is lost, the library repeats the command, which moves another article.
        require(places == expected or self.promises.is_disrupted_since(start),
                f"the moves resulted in {places}, not in {expected}")
        if self.promises.is_durable(start):
            self.places = places

    def move(self, command: str, source: str, destination: str, *args) -> dict[str, str]:
        pairs = self.client.execute_command(command, source, destination, *args)
        return {article.decode(): destination for article, _ in pairs or []}

    def read_queues(self) -> dict[str, str]:
        """Even after a lost move, each article must be in exactly one queue, with its score."""
        replies = self.client.eval(READ_QUEUES, len(QUEUES), *QUEUES)
        rows = sorted((int(score), article.decode(), queue) for queue, reply in zip(QUEUES, replies)
                      for article, score in zip(reply[::2], reply[1::2]))
        require([row[:2] for row in rows] == list(enumerate(self.ARTICLES)),
                f"a build is lost or duplicated: {rows}")
        places = {article: queue for _, article, queue in rows}
        require(self.places in ({}, places), f"the queues changed from {self.places} to {places}")
        return places

    def increment_revision(self) -> None:
        """Sends the transaction twice. Its condition makes that safe, like any other retry."""
        start, old = time.time(), int(self.client.get(REVISION) or -1)
        require(self.revision_min <= old <= self.revision_max,
                f"the revision is {old}, not {self.revision_min} to {self.revision_max}")
        self.revision_max = old + 1
        # The transactions of redis-py have no conditions, so this one goes directly to the node.
        node = self.client
        if isinstance(node, redis.RedisCluster):
            node = node.get_redis_connection(node.get_node_from_key(REVISION))
        pipeline = node.pipeline(transaction=False)
        for command in 2 * [["MULTI"], ["INCR", REVISION], ["EXEC", "IFEQ", REVISION, old]]:
            pipeline.execute_command(*command)
        # The next GET follows the redirection.
        with suppress(AskError, MovedError):
            results = pipeline.execute()[2::3]
            is_retry = results == [None, None] and self.promises.is_disrupted_since(start)
            require(results == [[old + 1], None] or is_retry, f"EXEC IFEQ {old} returned {results}")
            if self.promises.is_durable(start):
                self.revision_min = old + 1
