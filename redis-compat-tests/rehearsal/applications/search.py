"""Text and vector search with redis-py, over documents that change, expire and are deleted."""

import math
import struct
import time
from collections import Counter

from redis.commands.search.field import NumericField, TagField, TextField, VectorField
from redis.commands.search.index_definition import IndexDefinition
from redis.commands.search.query import Query

from .. import require
from ..data import DIMENSIONS, embed, keywords, words
from ..model import Model
from .base import Application, Endpoint
from .web import Catalog

STORE = """
redis.call('HSET', KEYS[1], 'body', ARGV[1], 'vector', ARGV[2])
if ARGV[3] == 'inf' then return redis.call('PERSIST', KEYS[1]) end
return redis.call('EXPIRE', KEYS[1], ARGV[3])
"""
NEIGHBORS = 5


class Search(Application):
    def connect(self, endpoint: Endpoint) -> None:
        super().connect(endpoint)
        self.index, self.cities = self.client.ft("documents"), self.client.ft("cities")
        self.script = self.client.register_script(STORE)

    def set_up(self) -> None:
        self.model = Model(self.promises)
        self.keys = [f"document:{number}" for number in range(60 if self.small else 900)]
        # Some documents have the same text, and therefore the same vector.
        texts = self.random.sample(self.corpus.texts, len(self.keys))
        self.texts = [" ".join(words(text)) for text in texts]
        self.lookups = self.misses = 0
        records = self.fleet.applications[Catalog].records.values()
        self.countries = Counter(city[b"countrycode"] for kind, city in records if kind == "hash")
        self.cities.create_index(
            [TextField("name"), TagField("countrycode"), NumericField("population", sortable=True)],
            definition=IndexDefinition(prefix=["city:"]))
        vector = {"TYPE": "FLOAT32", "DIM": DIMENSIONS, "DISTANCE_METRIC": "COSINE"}
        self.index.create_index([TextField("body"), VectorField("vector", "HNSW", vector)],
                                definition=IndexDefinition(prefix=["document:"]))
        for key in self.keys:
            self.store(key, self.random.choice(self.texts), math.inf)

    def request(self) -> None:
        key, text = self.random.choice(self.keys), self.random.choice(self.texts)
        if self.random.random() < 0.15:
            with self.model.write(key, None):
                self.client.delete(key)
        else:
            self.store(key, text, self.random.choice([1, 5, math.inf, math.inf]))
        if self.serial % 2:
            self.find_word(self.random.choice(keywords(text)))
        else:
            self.find_neighbors(key, text)

    def store(self, key: str, text: str, ttl: float) -> None:
        with self.model.write(key, text, ttl):
            self.script([key], [text, pack(text), ttl])

    def search(self, query: Query, **parameters) -> dict:
        result = self.index.search(query.return_field("body"), parameters or None)
        found = {document.id: document for document in result.docs}
        require(result.total == len(result.docs) == len(found),
                f"`{query.query_string()}` counts {result.total} matches, and returns "
                f"{len(result.docs)} rows with {len(found)} keys")
        return found

    def find_word(self, word: str) -> None:
        start = time.time()
        found = self.search(Query(word).verbatim().paging(0, 1000))
        for key in {*self.keys, *found}:
            possible = [text if text and (word == "*" or f" {word} " in f" {text} ") else None
                        for text in self.model.possible(key, start)]
            body = found[key].body if key in found else None
            require(body in possible, f"`{word}` finds {key} as {body!r}, not as one of {possible}")

    def find_neighbors(self, key: str, text: str) -> None:
        start = time.time()
        query = Query(f"*=>[KNN {NEIGHBORS} @vector $vector AS distance]").sort_by("distance")
        found = self.search(query.return_field("distance"), vector=pack(text))
        require(len(found) == NEIGHBORS, f"KNN {NEIGHBORS} finds {len(found)} documents")
        distances = [float(document.distance) for document in found.values()]
        require(distances == sorted(distances), f"KNN is not sorted: {distances}")
        for (name, document), distance in zip(found.items(), distances):
            require(document.body in self.model.possible(name, start), f"KNN finds an old {name}")
            exact = 1 - sum(a * b for a, b in zip(embed(text), embed(document.body)))
            require(abs(distance - exact) < 1e-4, f"{name} has distance {distance}, not {exact}")
        if self.model.possible(key, start) == [text]:
            self.lookups += 1
            self.misses += distances[0] > 1e-4
            # HNSW is approximate.
            require(self.misses <= 3 + self.lookups / 20,
                    f"KNN missed an equal vector in {self.misses} of {self.lookups} queries")

    def verify(self) -> None:
        self.find_word("*")
        country, count = self.random.choice(self.countries.most_common(20))
        query = Query("@countrycode:{$code}").no_content()
        total = self.cities.search(query, {"code": country}).total
        require(total == count, f"found {total} of the {count} cities in {country}")


def pack(text: str) -> bytes:
    return struct.pack(f"<{DIMENSIONS}f", *embed(text))
