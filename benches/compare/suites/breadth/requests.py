"""Encodes the requests of a cell."""

import functools
import random

from ... import resp
from .cells import RECORD, Cell

CONNECTIONS = 16
# Each batch ends with an ECHO of this, so that its other replies need not be parsed.
END = b"end-of-batch"


class Placeholders(dict):
    def __missing__(self, name: str):
        if name == "f":
            return f"{random.random():.9f}"[1:]
        if name == "json":
            return RECORD % tuple(random.randrange(100_000) for _ in range(7))
        if name[0] == "r":
            return int(random.random() * int(name[1:]))
        start = int(random.random() * 1_000_000)
        return noise()[start:start + int(name[1:])]


@functools.cache
def noise() -> str:
    """Returns random bytes without white space."""
    return "".join(random.Random(0).randbytes(2_200_000).decode("latin-1").split())


def encode(request: str, number=0, key=0) -> bytes:
    text = request.format_map(Placeholders(n=number, k=key)).encode("latin-1")
    return b"".join(resp.encode(command.split()) for command in text.split(b" ; "))


def batches(requests: list[bytes], size: int) -> list[bytes]:
    end = resp.encode(["ECHO", END])
    return [b"".join(requests[at:at + size]) + end for at in range(0, len(requests), size)]


@functools.lru_cache(4)
def data_set(count: int, request: str) -> list[bytes]:
    return batches([encode(request, number) for number in range(count)], 1000)


def load(cell: Cell) -> list[bytes]:
    """Returns batches that use the keys in a random order. A long round repeats them."""
    random.seed(1)
    keys = random.sample(range(cell.fill[0]), cell.fill[0]) or [0]
    count = max(min(20_000, 4_000_000 // len(encode(cell.request))), cell.depth * CONNECTIONS)
    count = {"idle": len(keys), "settle": 50_000, "unique": 100_000}.get(cell.mode, count)
    numbers = range(count - count % cell.depth)
    return batches([encode(cell.request, n, keys[n % len(keys)]) for n in numbers], cell.depth)
