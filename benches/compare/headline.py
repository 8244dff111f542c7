"""The cells of the default run. They include all cells of the README's chart.

Besides common commands, the list has workloads in which earlier runs suggested a loss. The suites
run in this order. The first three need a fixed time, and the others share the rest.
"""

from .suites import breadth, operations

CELLS = {
    "memory": ["String of 32 bytes", "Hash with 10 fields", "Sorted set with 10 members",
               "Integer in one list", "Cities as hashes", "Cities as JSON strings",
               "API objects as JSON strings"],
    "operations": operations.CELLS,
    "breadth": [cell.name for cell in breadth.CELLS],
    "commands": ["GET, depth 1", "SET, depth 1", "SET, depth 16"],
    "applications": ["INCR of one key, depth 16", "Job queue script, depth 16"],
    "bullmq": ["BullMQ jobs"],
    "latency": ["GET and SET, Zipf, 20,000/s", "Job queue script, 5,000/s"],
}
