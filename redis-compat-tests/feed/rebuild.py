"""Checks after each fault that the copies of the consumers equal the server."""

import json
import random
import tempfile
from contextlib import ExitStack
from pathlib import Path

import redis
import run
from topology import Topology, TopologyError, wait_until

from . import PREFIX, STREAM, Failure, require
from .consumers import Consumer, Item, parse_position
from .deployments import Cluster, Group, connect
from .workload import Workload

# Each kind of change must occur. The deployment adds those that its faults cause.
EVENTS = ["set", "hset", "json.set", "incrby", "del", "expired", "hexpired", "rename_from"]
READ_KEYS = """#!lua flags=no-writes,allow-cross-slot-keys
local items = {}
for _, key in ipairs(redis.call('KEYS', ARGV[1])) do
  local kind = redis.call('TYPE', key).ok
  local read = ({string = 'GET', hash = 'HGETALL', ['ReJSON-RL'] = 'JSON.GET'})[kind]
  local value = read and redis.call(read, key) or ''
  items[#items + 1] = {key, kind, redis.call('PEXPIRETIME', key), value}
end
return items
"""


def check(stack: ExitStack, binary: Path, kind: type[Cluster | Group],
          ready: list[tuple[run.Client, Path]], rounds: int, seed: int) -> str:
    deployment = kind(stack, binary, seed)
    deployment.settle()
    workload = Workload(deployment.client(), seed)
    consumers: list[Consumer] = []
    log = stack.enter_context(tempfile.TemporaryFile("a+"))
    for client, directory in ready:
        workload.client.xgroup_create(STREAM, client.name, "0", mkstream=True)
        consumers.append(Consumer(client, directory, deployment.ports[0], kind.MODE,
                                  stderr=log.fileno(), other_ports=deployment.ports[1:]))
        stack.callback(consumers[-1].stop)
    # Later rounds have a random order.
    faults, order = kind.FAULTS.copy(), random.Random(seed)
    for _ in range(1, rounds):
        faults += order.sample(kind.FAULTS, len(kind.FAULTS))
    fault, is_tiered = "start", False
    try:
        with workload:
            workload.work(200)
        compared = verify(deployment, workload, consumers)
        for fault in faults:
            if fault == "exceed_maxmemory" and not is_tiered:
                require_no_cold_values(consumers)
                is_tiered = True
            with workload:
                workload.work(50)
                getattr(deployment, fault)(workload)
                deployment.settle()
                workload.work(50)
            compared += verify(deployment, workload, consumers)
    except (Failure, TopologyError, redis.RedisError, OSError) as problem:
        errors = [f"{name}: {count} × {error}" for name, counter
                  in [("writer", workload.errors), *((it.name, it.errors) for it in consumers)]
                  for error, count in counter.most_common(3)]
        crashes = Topology(deployment.servers).crash_reports()
        log.seek(0)
        report = [f"{fault}: {problem}", *errors, *crashes, log.read()[-2000:]]
        raise Failure("\n".join(report)) from None
    if not is_tiered:
        require_no_cold_values(consumers)
    for consumer in consumers:
        absent = [event for event in EVENTS + kind.EVENTS if not consumer.events[event]]
        require(not absent, f"{consumer.name} has no entry of these kinds: {absent}")
        require(kind.ALLOWS_DUPLICATES or not consumer.duplicates, "an id was repeated")
    return (f"{len(faults)} faults, {len(consumers[0].ids)} changes, "
            f"{consumers[0].duplicates} duplicates, {compared} values compared")


def verify(deployment: Cluster | Group, workload: Workload, consumers: list[Consumer]) -> int:
    """Returns the number of values compared. Keys still expire, so the check is repeated."""
    nodes = [connect(server) for server in deployment.primaries()]
    differences: list[str] = []
    items: dict[str, Item] = {}

    def is_equal() -> bool:
        for consumer in consumers:
            require(consumer.process.poll() is None, f"{consumer.name} exited")
            require(not consumer.problems, "\n".join(consumer.problems[:5]))
        feeds = [node.info("feeds")["feed_0"] for node in nodes]
        differences[:] = [f"undelivered records: {feed}" for feed in feeds if feed["pending"]]
        end = parse_position(workload.client.xinfo_stream(STREAM)["last-generated-id"])
        differences.extend(f"{it.name} has not read {end}" for it in consumers if it.position < end)
        for consumer in consumers:
            differences.extend(missing_expirations(consumer, workload))
        # Reading a key would also expire it, so this comes last.
        if not differences:
            items.clear()
            items.update(item for node in nodes for item in read_keys(node))
            for consumer in consumers:
                differences.extend(compare(consumer, items))
        return not differences

    try:
        wait_until("the copies equal the server", is_equal)
    except TopologyError as timeout:
        raise Failure("\n".join([str(timeout), *(it[:400] for it in differences[:8])])) from None
    require(not any(it.problems for it in consumers), f"{[it.problems[:5] for it in consumers]}")
    return sum(item.value is not None for item in consumers[0].copy.copy().values())


def require_no_cold_values(consumers: list[Consumer]) -> None:
    cold = [event for it in consumers for event in it.events.copy() if event.endswith(" cold")]
    require(not cold, f"no value is cold, but the feed has these entries: {cold}")


def read_keys(node: redis.Redis):
    for key, kind, expires, value in node.eval(READ_KEYS, 0, f"{PREFIX}*"):
        if kind == "hash":
            value = dict(zip(value[::2], value[1::2]))
        yield key, Item(kind, expires, json.loads(value) if kind == "ReJSON-RL" else value)


def compare(consumer: Consumer, items: dict[str, Item]):
    """A key whose value is omitted must still have the same type and expiry time."""
    copy = consumer.copy.copy()
    for key in sorted(copy.keys() | items.keys()):
        ours, theirs = copy.get(key), items.get(key)
        if ours and theirs and ours.value is None:
            theirs = theirs._replace(value=None)
        if ours != theirs:
            yield f"{consumer.name}: {key} is {ours!r:.160} in the copy, but {theirs!r:.160}"


def missing_expirations(consumer: Consumer, workload: Workload):
    for key, value in workload.expiring.items():
        # None stands for a cold value.
        if (last := consumer.last_values.get(key, "no entry")) not in (value, None):
            yield f"{consumer.name}: {key} expired with {last!r}"
