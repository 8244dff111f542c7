"""The values that the workloads use. Each function yields the commands for `n` elements."""

from itertools import islice

BATCH_ELEMENTS = 500
# Building a larger graph or index would take minutes.
INDEXED_MAX = 10_000


def member(index: int) -> str:
    """Members have a fixed width, so their lexicographic order is their numeric order."""
    return f"m{index:06}"


def cache_key(index: int) -> str:
    """Like `url` and `job`, a long string that differs from the others only in an ID."""
    return f"myapp:production:cache:v2:tenant:acme:products:{1_000_000 + index}:details:en-GB"


def url(index: int) -> str:
    return (f"https://www.example.com/catalog/item?id={1_000_000 + index}&utm_source=newsletter"
            "&utm_medium=email&utm_campaign=spring_sale&lang=en-GB")


def job(index: int) -> str:
    return (f'{{"class":"OrderMailer","queue":"default","args":[{1_000_000 + index}],"retry":true,'
            '"template":"orders/confirmation","tags":["mail","transactional"],'
            '"context":{"shop":"example-shop-eu-west","channel":"web","release":"11.4"}}')


def batches(prefix: tuple, elements):
    elements = iter(elements)
    while batch := list(islice(elements, BATCH_ELEMENTS)):
        yield *prefix, *(argument for element in batch for argument in element)


def collection(command: str, element, *options):
    return lambda key, n: batches((command, key, *options), (element(i, n) for i in range(n)))


def with_ttls(fill, command: str, noun: str):
    def commands(key: str, n: int):
        yield from fill(key, n)
        for start in range(0, n, 5):
            yield command, key, 100_000 + start, noun, 5, *map(member, range(start, start + 5))
    return commands


def stream(key: str, n: int):
    return (("XADD", key, f"{i + 1}-0", "field", member(i)) for i in range(n))


def pending(key: str, n: int):
    """All entries are pending. The consumer `few` has the last two."""
    yield from stream(key, n)
    yield "XGROUP", "CREATE", key, "g", 0
    yield "XREADGROUP", "GROUP", "g", "many", "COUNT", n - 2, "STREAMS", key, ">"
    yield "XREADGROUP", "GROUP", "g", "few", "STREAMS", key, ">"


def consumers(key: str, n: int):
    yield from stream(key, n)
    yield "XGROUP", "CREATE", key, "g", 0
    for i in range(n):
        yield "XREADGROUP", "GROUP", "g", member(i), "COUNT", 1, "STREAMS", key, ">"


def groups(key: str, n: int):
    yield from stream(key, 10)
    yield "XGROUP", "CREATE", key, "g", 0
    yield from (("XGROUP", "CREATE", key, member(i), 0) for i in range(n // 10))


def backlog(key: str, n: int):
    """The group has read half of the entries, and a later entry is deleted."""
    yield from stream(key, n)
    yield "XGROUP", "CREATE", key, "g", f"{n // 2}-0"
    yield "XDEL", key, f"{n - 1}-0"


def producers(key: str, n: int):
    return (("XADD", key, "IDMP", member(i // 10), i, "*", "field", i) for i in range(n))


def document(text):
    return lambda key, n: [("JSON.SET", key, "$", text(n))]


def sketch(create, command: str, element):
    def commands(key: str, n: int):
        name, *options = create(n)
        yield name, key, *options
        yield from collection(command, element)(key, n)
    return commands


def labeled_series(key: str, n: int):
    for i in range(min(n, INDEXED_MAX)):
        yield ("TS.ADD", f"{key}:{i}", 1, i, "CHUNK_SIZE", 48,
               "LABELS", "all", key, f"id{n}", i, "half", i % 2)


def vectors(key: str, n: int):
    for i in range(min(n, INDEXED_MAX)):
        vector = *((i + 1) * factor % 1009 - 500 for factor in (7, 61, 331)), i % 997
        yield "VADD", key, "VALUES", 4, *vector, member(i), "EF", 20, "SETATTR", f'{{"n":{i}}}'


def index(key: str, n: int):
    yield "FT.CREATE", key, "PREFIX", 1, f"{key}:", *"SCHEMA t TEXT g TAG n NUMERIC".split()
    for i in range(min(n, INDEXED_MAX)):
        yield "HSET", f"{key}:{i}", "t", f"common {member(i)}", "g", i % 5, "n", i


def with_long_element(*command):
    """The value has one element, whose length grows with `n`."""
    return lambda key, n: [(command[0], key, *command[1:], "long text " * n)]


def deleted(key: str, n: int):
    """All entries are pending, and all but the first and the last are deleted."""
    yield from pending(key, n)
    yield from batches(("XDEL", key), ((f"{i}-0",) for i in range(2, n)))


def only_member(i: int, _: int) -> tuple:
    return member(i),


VALUES = {
    "string": lambda key, n: [("SET", key, "".join(f"{member(i)} : " for i in range(n)))],
    "counter": lambda key, n: [("SET", key, n)],
    "bitmap": lambda key, n: [("SETBIT", key, 80 * n, 1)],
    "hll": collection("PFADD", only_member),
    "list": collection("RPUSH", only_member),
    "jobs": collection("RPUSH", lambda i, _: (job(i),)),
    "urls": collection("SADD", lambda i, _: (url(i),)),
    "cachekeys": collection("ZADD", lambda i, _: (0, cache_key(i))),
    "pages": collection("HSET", lambda i, _: (url(i), job(i))),
    "numbers": collection("RPUSH", lambda i, n: (i * 7919 % n,)),
    "hash": collection("HSET", lambda i, _: (member(i), i)),
    "set": collection("SADD", only_member),
    # It has half of the members of `set`.
    "otherset": collection("SADD", lambda i, n: (member(i + n // 2),)),
    # It has 60 times as many members, none of which are in another key.
    "disjoint": lambda key, n: batches(("SADD", key), ((f"{key}:{i}",) for i in range(60 * n))),
    "intset": collection("SADD", lambda i, n: (i,)),
    "zset": collection("ZADD", lambda i, _: (i, member(i))),
    # In Redis, SORT converts a listpack to a skiplist, which would change other workloads.
    "sortedzset": collection("ZADD", lambda i, _: (i, member(i))),
    "otherzset": collection("ZADD", lambda i, n: (i, member(i + n // 2))),
    "lex": collection("ZADD", lambda i, _: (0, member(i))),
    "geo": collection("GEOADD", lambda i, _: (10 + i % 317 / 100, 50 + i // 317 / 100, member(i))),
    "longlist": with_long_element("RPUSH"),
    "longhash": with_long_element("HSET", "long"),
    "longset": with_long_element("SADD"),
    "longzset": with_long_element("ZADD", 1),
    "longstream": with_long_element("XADD", "1-0", "long"),
    "longarray": with_long_element("ARSET", 0),
    "longobject": document(lambda n: '{"long":"%s","end":1}' % ("long text " * n)),
    "stream": stream,
    "deleted": deleted,
    "pending": pending,
    "consumers": consumers,
    "groups": groups,
    "backlog": backlog,
    "producers": producers,
    "array": collection("ARMSET", lambda i, _: (i, i)),
    "sparse": collection("ARMSET", lambda i, _: (i * 1000, member(i))),
    "ring": lambda key, n: batches(("ARRING", key, n), ((i,) for i in range(n))),
    "vectors": vectors,
    "object": document(lambda n: '{"flag":true,"text":"a","small":[1],"big":{%s},"end":1}'
                       % ",".join(f'"{member(i)}":{i}' for i in range(n))),
    "items": document(lambda n: str(list(range(n)))),
    "bloom": sketch(lambda n: ("BF.RESERVE", 0.01, 2 * n), "BF.MADD", only_member),
    "cuckoo": lambda key, n: batches(("CF.INSERT", key, "CAPACITY", 4 * n, "ITEMS"),
                                     ((member(i),) for i in range(n))),
    "cms": sketch(lambda n: ("CMS.INITBYDIM", n, 4), "CMS.INCRBY", lambda i, _: (member(i), 1)),
    "topk": sketch(lambda n: ("TOPK.RESERVE", min(n, 1000), n, 4, 0.9), "TOPK.ADD", only_member),
    "digest": sketch(lambda n: ("TDIGEST.CREATE",), "TDIGEST.ADD", lambda i, n: (i * 7919 % n,)),
    "series": lambda key, n: [("TS.CREATE", key, "DUPLICATE_POLICY", "LAST", "LABELS", "key", key),
                              *batches(("TS.MADD",), ((key, i + 1, i % 97) for i in range(n)))],
    "labeled": labeled_series,
    "index": index,
    "suggestions": lambda key, n: (("FT.SUGADD", key, member(i), 1) for i in range(n)),
    "dictionary": collection("FT.DICTADD", only_member),
}

# These replace `hash` and `set` in the variation with TTLs. Redis 8.8 has no TTLs for members.
HASH_WITH_TTLS = with_ttls(VALUES["hash"], "HEXPIRE", "FIELDS")
SET_WITH_TTLS = with_ttls(VALUES["set"], "SEXPIRE", "MEMBERS")
