"""A cache that overflows the quota of database 1, beside the applications in database 0."""

import time
from dataclasses import replace

import cachelib

from .. import require
from ..model import Model
from .base import Application, Endpoint

IMAGE_BYTES_MAX = 16 << 10
BLESSED_KEY = "placeholder"


class Previews(Application):
    """Images without a TTL in cachelib. Each can be missing at any time, but never outdated."""

    DB, QUOTA_BYTES, RATE = 1, 256 << 10, 100
    # A cluster client cannot select a database, so it logs in as a user who has only this one.
    USER, PASSWORD = "previews", "previews-secret"

    def connect(self, endpoint: Endpoint) -> None:
        if endpoint.kind == "cluster":
            self.client = replace(endpoint, password=self.PASSWORD).connect(username=self.USER)
        else:
            self.client = endpoint.connect(db=self.DB)
        self.cache = cachelib.RedisCache(self.client, default_timeout=0)

    def set_up(self) -> None:
        """Writes about twice the quota, after one image that must never be evicted."""
        self.placeholder = self.random.randbytes(1 << 10)
        self.cache.set(BLESSED_KEY, self.placeholder)
        self.client.execute_command("BLESS", "SET", BLESSED_KEY, "NO-EVICT")
        self.model = Model(self.promises)
        count = 4 * self.fleet.shards * self.QUOTA_BYTES // IMAGE_BYTES_MAX
        self.keys = [f"preview:{number}" for number in range(count)]
        for key in self.keys:
            self.render(key)

    def request(self) -> None:
        key = self.random.choice(self.keys)
        self.check(key)
        self.render(key)

    def render(self, key: str) -> None:
        image = self.random.randbytes(self.random.randrange(IMAGE_BYTES_MAX))
        with self.model.write(key, image):
            self.cache.set(key, image)

    def check(self, key: str) -> None:
        start, image = time.time(), self.cache.get(key)
        require(image is None or image in self.model.possible(key, start), f"{key} is outdated")

    def verify(self) -> None:
        """Reads more than the rate allows at once."""
        for key in self.random.sample(self.keys, self.RATE // 5):
            self.check(key)
        require(self.cache.get(BLESSED_KEY) == self.placeholder, "the blessed key is lost")
        flags = self.client.execute_command("BLESS", "GET", BLESSED_KEY)
        require(list(flags) == [b"NO-EVICT"], f"the blessed key has the flags {flags}")
