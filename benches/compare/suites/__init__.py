"""The suites, in the order of the report."""

from . import (breadth, bullmq, cache, closed_loop, cluster, feed, importing, json, large_cluster,
               latency, memory, misses, operations, probabilistic, search, search_shapes, sentinel,
               strong, sweep, tiered, time_series, vector_set)

SUITES = {
    "commands": closed_loop.COMMANDS,
    "breadth": breadth.SUITE,
    "sweep": sweep.SUITE,
    "applications": closed_loop.APPLICATIONS,
    "threads": closed_loop.THREADS,
    "io-threads": closed_loop.IO_THREADS,
    "latency": latency.SUITE,
    "cache": cache.SUITE,
    "misses": misses.SUITE,
    "bullmq": bullmq.SUITE,
    "operations": operations.SUITE,
    "cluster": cluster.SUITE,
    "large-cluster": large_cluster.SUITE,
    "strong": strong.SUITE,
    "sentinel": sentinel.SUITE,
    "import": importing.SUITE,
    "feed": feed.SUITE,
    "memory": memory.PER_ITEM,
    "memory-cases": memory.CASES,
    "json": json.SUITE,
    "probabilistic": probabilistic.SUITE,
    "tiered": tiered.SUITE,
    "time-series": time_series.SUITE,
    "vector-set": vector_set.SUITE,
    "search": search.SUITE,
    "search-shapes": search_shapes.SUITE,
}
