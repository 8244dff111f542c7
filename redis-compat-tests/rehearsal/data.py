"""Real data for the applications: the cities and the API documentation of the benchmarks."""

import json
import math
import random
import re
import zlib
from itertools import islice

from compare import records

DIMENSIONS = 32
# The keys of a shard, by default and with --small. Images fill the memory with little CPU time.
CATALOG_KEYS = {"city": (10_000, 150), "api": (8000, 150), "article": (4000, 150),
                "image": (150, 300), "log": (200, 4), "names": (200, 4), "rank": (200, 4)}


class Corpus:
    def __init__(self, small: bool):
        self.small = small
        self.cities = records.cities()[::10]
        shapes = (shape for _, shape in records.api_shapes(20 if small else 2))
        self.shapes = list(islice((it for it in shapes if "documentation" in it), 50_000))
        self.texts = [text for text in map(records.plain_text, self.shapes) if keywords(text)]

    def page(self, rng: random.Random) -> str:
        """Returns HTML of a few hundred bytes to about 50 KB."""
        paragraphs = rng.choices(self.texts, k=min(int(2 * rng.paretovariate(1)), 300))
        return "".join(f"<p>{text}</p>\n" for text in paragraphs)

    def catalog(self, rng: random.Random, shards: int) -> dict[str, tuple[str, object]]:
        """Returns keys, each with its type and value."""
        return {f"{kind}:{number}": self.record(kind, rng)
                for kind, (full, small) in CATALOG_KEYS.items()
                for number in range(shards * (small if self.small else full))}

    def record(self, kind: str, rng: random.Random) -> tuple[str, object]:
        if kind == "city":
            fields = rng.choice(self.cities).items()
            return "hash", {name.encode(): str(value).encode() for name, value in fields}
        if kind == "api":
            return "string", json.dumps(rng.choice(self.shapes)).encode()
        if kind == "article":
            return "string", self.page(rng).encode()
        if kind == "image":
            # Like an image, this value cannot be compressed. A few large values would fill small
            # shards unevenly.
            return "string", rng.randbytes(rng.randrange(500, 70_000 if self.small else 200_000))
        length = rng.choice([5, 50, 300])
        if kind == "log":
            return "list", [text.encode() for text in rng.choices(self.texts, k=length)]
        sizes = {it["name"].encode(): it["population"] for it in rng.sample(self.cities, length)}
        return ("set", set(sizes)) if kind == "names" else ("zset", sizes)


def words(text: str) -> list[str]:
    return re.findall("[a-z]+", text.lower())[:60]


def keywords(text: str) -> list[str]:
    """Returns the words that are longer than any stop word."""
    return [word for word in words(text) if len(word) > 5]


def embed(text: str) -> list[float]:
    """Returns a unit vector of hashed word counts, so similar texts have similar vectors."""
    counts = [0] * DIMENSIONS
    for word in words(text):
        counts[zlib.crc32(word.encode()) % DIMENSIONS] += 1
    length = math.hypot(*counts)
    return [count / length for count in counts]
