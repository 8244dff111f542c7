"""The parts of a web application: reference data, pages, sessions, locks and rate limits."""

import time
from collections import deque

import cachelib
import flask
import flask_session
import limits
from topology import HOST

from .. import require
from ..model import Model
from .base import GROUP, Application, Endpoint

# No task takes this long.
LONG_TTL_SECONDS = 3600
PIPELINE_KEYS = 100


class Catalog(Application):
    """Data of all basic types that never changes. It takes most of the memory."""

    def set_up(self) -> None:
        self.records = self.corpus.catalog(self.random, self.fleet.shards)
        self.keys = self.random.sample(list(self.records), len(self.records))
        for keys in self.batches():
            pipeline = self.client.pipeline(transaction=False)
            for key in keys:
                match self.records[key]:
                    case "string", value: pipeline.set(key, value)
                    case "hash", value: pipeline.hset(key, mapping=value)
                    case "list", value: pipeline.rpush(key, *value)
                    case "set", value: pipeline.sadd(key, *value)
                    case "zset", value: pipeline.zadd(key, value)
            pipeline.execute()

    def request(self) -> None:
        key = self.random.choice(self.keys)
        self.check(key, self.read(self.client, key))

    def verify(self) -> None:
        for _ in range(10):
            self.request()

    def verify_all(self, endpoint: Endpoint) -> None:
        with endpoint.connect() as client:
            for keys in self.batches():
                pipeline = client.pipeline(transaction=False)
                for key in keys:
                    self.read(pipeline, key)
                for key, reply in zip(keys, pipeline.execute(), strict=True):
                    self.check(key, reply)

    def batches(self):
        return (self.keys[at:at + PIPELINE_KEYS] for at in range(0, len(self.keys), PIPELINE_KEYS))

    def read(self, client, key: str):
        match self.records[key][0]:
            case "string": return client.get(key)
            case "hash": return client.hgetall(key)
            case "list": return client.lrange(key, 0, -1)
            case "set": return client.smembers(key)
            case "zset": return client.zrange(key, 0, -1, withscores=True)

    def check(self, key: str, reply) -> None:
        value = self.records[key][1]
        require(reply and type(value)(reply) == value, f"{key} is {reply!r:.80}, not {value!r:.80}")


class Pages(Application):
    """A page cache with cachelib. Nothing is evicted, so a page is missing only after its TTL."""

    def connect(self, endpoint: Endpoint) -> None:
        super().connect(endpoint)
        self.cache = cachelib.RedisCache(self.client)

    def set_up(self) -> None:
        self.model = Model(self.promises)
        self.keys = [f"page:{number}" for number in range(20 if self.small else 500)]
        for key in self.keys:
            self.render(key)

    def request(self) -> None:
        key = self.random.choice(self.keys)
        self.model.check(key, self.cache.get)
        if self.random.random() < 0.1:
            with self.model.write(key, None):
                self.cache.delete(key)
        else:
            self.render(key)

    def render(self, key: str) -> None:
        page, ttl = self.corpus.page(self.random), self.random.choice([1, 10, 300])
        with self.model.write(key, page, ttl):
            self.cache.set(key, page, ttl)

    def verify(self) -> None:
        for key in self.keys:
            self.model.check(key, self.cache.get)


class Sessions(Application):
    """Shopping carts with Flask-Session."""

    def __init__(self, fleet):
        super().__init__(fleet)
        self.model = Model(self.promises)
        self.app = flask.Flask("shop")
        self.app.config.update(PROPAGATE_EXCEPTIONS=True)
        self.visitors = {f"visitor {number}": self.app.test_client() for number in range(10)}

        @self.app.route("/cart", methods=["GET", "PUT"])
        def cart():
            if flask.request.method == "PUT":
                flask.session["cart"] = flask.request.json
            return {"cart": flask.session.get("cart")}

    def connect(self, endpoint: Endpoint) -> None:
        super().connect(endpoint)
        # The backend `redis` does not accept a cluster client.
        self.app.config.update(SESSION_TYPE="cachelib" if endpoint.kind == "cluster" else "redis",
                               SESSION_REDIS=self.client,
                               SESSION_CACHELIB=cachelib.RedisCache(self.client))
        flask_session.Session(self.app)

    def request(self) -> None:
        visitor = self.random.choice(list(self.visitors))
        self.model.check(visitor, self.cart)
        cart = [city["name"] for city in self.random.sample(self.corpus.cities, 5)]
        with self.model.write(visitor, cart):
            self.visitors[visitor].put("/cart", json=cart)

    def cart(self, visitor: str):
        return self.visitors[visitor].get("/cart").json["cart"]

    def verify(self) -> None:
        for visitor in self.visitors:
            self.model.check(visitor, self.cart)


class Locks(Application):
    """Locks of redis-py. Some are held at all times, and a rival must not get those."""

    def set_up(self) -> None:
        self.held: deque[str] = deque()

    def lock(self, name: str):
        return self.client.lock(name, timeout=LONG_TTL_SECONDS, blocking=False)

    def request(self) -> None:
        if len(self.held) > 4:
            self.check(self.held[0])
            self.lock(self.held.popleft()).do_release("owner")
        name, start = f"lock:{self.serial}", time.time()
        if not self.lock(name).acquire(token="owner"):
            # The library has repeated a request whose reply was lost.
            require(self.promises.is_disrupted_since(start), f"the unused {name} was refused")
        if self.promises.is_durable(start):
            self.held.append(name)

    def check(self, name: str) -> None:
        require(not self.lock(name).acquire(), f"{name} was granted twice")

    def verify(self) -> None:
        for name in self.held:
            self.check(name)


class Limits(Application):
    """A moving window of the library `limits`. One user after another exhausts the quota."""

    QUOTA = limits.parse("10/hour")

    def connect(self, endpoint: Endpoint) -> None:
        hosts = ",".join(f"{HOST}:{port}" for port in endpoint.ports)
        options = endpoint.options()
        if endpoint.kind == "cluster":
            uri = f"redis+cluster://{hosts}"
        elif endpoint.kind == "sentinel":
            uri = f"redis+sentinel://{hosts}/{GROUP}"
            options["sentinel_kwargs"] = {"password": None, **endpoint.sentinel_options()}
        else:
            uri = f"rediss://{hosts}"
            del options["ssl"]
        storage = limits.storage.storage_from_string(uri, **options)
        self.client = storage.get_connection()
        self.limiter = limits.strategies.MovingWindowRateLimiter(storage)

    def set_up(self) -> None:
        self.user, self.granted, self.since = f"user-{self.serial}", 0, time.time()

    def request(self) -> None:
        user, start = self.user, time.time()
        if self.limiter.hit(self.QUOTA, user):
            self.granted += self.promises.is_durable(start)
            require(self.granted <= self.QUOTA.amount, f"{user} exceeded the quota")
            return
        # A request whose reply was lost also uses the quota.
        require(self.granted == self.QUOTA.amount or self.promises.is_disrupted_since(self.since),
                f"{user} was refused after {self.granted} requests")
        self.set_up()
        self.limiter.clear(self.QUOTA, user)
