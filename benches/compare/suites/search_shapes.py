"""Measures 37 shapes of search queries on one index. The peer is that of the suite `search`."""

import shlex
import time
from itertools import cycle, islice

from .. import generators, records, resp
from ..server import Server, running, wait_until
from ..session import Session
from .search import BUILD_SECONDS, is_built, products_of
from .suite import Suite

DOCUMENTS = 150_000
ROUND_SECONDS = 0.1
SCHEMA = ("svc TAG SORTABLE kind TAG title TEXT WITHSUFFIXTRIE body TEXT pop NUMERIC SORTABLE "
          "loc GEO cc TAG uid TAG WITHSUFFIXTRIE")
IDS = "|".join(f"u{17 + 743 * n}" for n in range(200))
QUERIES = {
    "Tag lookup of an ID": "FT.SEARCH i @uid:{u777}",
    "Rare word": "FT.SEARCH i kerberos",
    "Frequent word": "FT.SEARCH i resource",
    "Two words": "FT.SEARCH i 'encryption key'",
    "Word in one field": "FT.SEARCH i @title:name",
    "Phrase of three words": "FT.SEARCH i '\"amazon resource name\"'",
    "Any of eight words":
        "FT.SEARCH i how|do|rotate|encryption|key|bucket|amazon|account SCORER BM25",
    "Prefix": "FT.SEARCH i enc*",
    "Word and prefix in one field": "FT.SEARCH i '@title:(describe ins*)'",
    "Suffix search": "FT.SEARCH i @title:*ployment",
    "Infix": "FT.SEARCH i @title:*ploym*",
    "Infix of a tag": "FT.SEARCH i @uid:{*12345*}",
    "Fuzzy word, one edit": "FT.SEARCH i %kerbros%",
    "Fuzzy word, two edits": "FT.SEARCH i %%certifcat%%",
    "Tag and word": "FT.SEARCH i '@svc:{s3} bucket'",
    "200 IDs": f"FT.SEARCH i @uid:{{{IDS}}} NOCONTENT LIMIT 0 200",
    "Negation": "FT.SEARCH i 'bucket -@svc:{s3}'",
    "Sorted range": "FT.SEARCH i '@pop:[50000 +inf]' SORTBY pop DESC",
    "First ten of all": "FT.SEARCH i *",
    "Count of all": "FT.SEARCH i * LIMIT 0 0",
    "All, sorted": "FT.SEARCH i * SORTBY pop DESC",
    "All, sorted, dialect 4": "FT.SEARCH i * SORTBY pop DESC DIALECT 4",
    "Tag, dialect 4": "FT.SEARCH i @kind:{member} DIALECT 4",
    "Tag, sorted, dialect 4": "FT.SEARCH i @kind:{member} SORTBY pop DESC DIALECT 4",
    "Deep page": "FT.SEARCH i * SORTBY pop LIMIT 100000 20",
    "1,000 rows": "FT.SEARCH i @svc:{ec2} LIMIT 0 1000",
    "Radius of 20 km": "FT.SEARCH i '@loc:[13.4 52.5 20 km]'",
    "Radius of 1 km": "FT.SEARCH i '@loc:[2.35 48.85 1 km]'",
    "Highlighting": "FT.SEARCH i kerberos HIGHLIGHT SUMMARIZE",
    "Facets of a word": "FT.AGGREGATE i bucket GROUPBY 1 @svc REDUCE COUNT 0 AS n SORTBY 2 @n DESC",
    "Groups of all": "FT.AGGREGATE i * GROUPBY 1 @svc REDUCE AVG 1 @pop AS n",
    "Groups by a loaded tag":
        "FT.AGGREGATE i @kind:{shape} LOAD 1 @cc GROUPBY 1 @cc REDUCE COUNT 0",
    "First rows of an aggregation": "FT.AGGREGATE i * LOAD 1 @title LIMIT 0 10",
    "APPLY and FILTER": "FT.AGGREGATE i * APPLY @pop/1000 AS k FILTER @k>1000 SORTBY 2 @k DESC",
    "Spelling": "FT.SPELLCHECK i kerbros",
    "FT.TAGVALS": "FT.TAGVALS i svc",
    "FT.INFO": "FT.INFO i",
}


def documents(count: int) -> list[bytes]:
    pairs = islice(zip(cycle(records.api_documentation()), cycle(records.cities())), count)
    return [resp.encode(("HSET", f"d:{n}", "svc", service, "kind", kind, "title", title, "body", body,
                         "pop", city["population"], "loc", f"{city['longitude']},{city['latitude']}",
                         "cc", city["countrycode"], "uid", f"u{n}"))
            for n, ((service, kind, title, body), city) in enumerate(pairs)]


def repeat(server: Server, query: list[str]) -> dict[str, float]:
    def send_load() -> tuple[int, float]:
        start, count = time.perf_counter(), 0
        while time.perf_counter() < start + ROUND_SECONDS:
            server.connection.call(*query)
            count += 1
        return count, time.perf_counter() - start

    return generators.rates([server], send_load)


def run(session: Session) -> None:
    if not (cells := list(filter(session.wants, QUERIES))):
        return
    products, requests = products_of(session), documents(session.count(DOCUMENTS))
    with session.reporting_failure("search-shapes"), running(products) as servers:
        for server in servers:
            server.connection.call("FT.CONFIG", "SET", "DEFAULT_DIALECT", 2)
            server.connection.call("FT.CONFIG", "SET", "TIMEOUT", 0)
            server.connection.call("FT.CREATE", "i", "PREFIX", 1, "d:", "SCHEMA", *SCHEMA.split())
            resp.load([server.connection], requests)
            wait_until(lambda: is_built(server), "the index", BUILD_SECONDS)
        for cell in cells:
            session.alternate(cell, servers, lambda server: repeat(server, shlex.split(QUERIES[cell])))


SUITE = Suite(
    "Shapes of search queries",
    f"The index has {DOCUMENTS:,} descriptions from the AWS API reference, each with the population "
    "and the location of a city. One connection sends one query at a time, so compare CPU time. In "
    "dialect 4 and in aggregations, only Tsubame counts all matches.",
    run)
