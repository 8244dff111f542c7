"""A cluster and a replication group with a feed. Each fault runs while the workload writes."""

import random
from contextlib import ExitStack, contextmanager
from pathlib import Path

import redis
import sentinel
import topology
from faults import NODE_TIMEOUT_MS, PRIMARIES, Faults
from redis.backoff import NoBackoff
from redis.crc import key_slot
from redis.retry import Retry
from topology import wait_until

from . import PREFIX, STREAM
from .workload import TAGS, Workload

OPTIONS = ("--threads", "2",
           "--change-feed", f"{STREAM} match={PREFIX}* values=whole maxbytes=1gb",
           "--appendonly", "yes", "--repl-diskless-sync-delay", "0")
# The writer does not wait for a node that is down, so that it keeps writing to the others.
NO_RETRY = {"retry": Retry(NoBackoff(), 0)}
STREAM_SLOT = key_slot(STREAM.encode())
PAGES, PAGE_BYTES = 100, 4000


def connect(server: topology.Server) -> redis.Redis:
    return redis.Redis(server.host, server.port, decode_responses=True, socket_timeout=60)


def restart(primaries: list[topology.Server], servers: list[topology.Server]) -> None:
    """Stops the primaries first, because each waits until its replicas have all writes."""
    for stopping in primaries, servers:
        for server in stopping:
            server.process.terminate()
        wait_until("the nodes exit", lambda: all(server.has_exited() for server in stopping))
    for server in servers:
        server.start()


class Group(sentinel.Group):
    MODE, FAULTS = "feed-sentinel", ["kill_primary", "restart"]
    EVENTS, ALLOWS_DUPLICATES = [], False

    def __init__(self, stack: ExitStack, binary: Path, _seed: int):
        self.nodes, self.ports = topology.group(stack, binary, *OPTIONS,
                                                "--cluster-node-timeout", str(NODE_TIMEOUT_MS))
        self.servers = self.nodes

    def client(self) -> redis.Redis:
        group = redis.Sentinel([(topology.HOST, it) for it in self.ports], sentinel_kwargs=NO_RETRY)
        return group.master_for(sentinel.GROUP, decode_responses=True, **NO_RETRY)

    def primaries(self) -> list[topology.Server]:
        return [self.settle()]

    def kill_primary(self, workload: Workload) -> None:
        with self.kill(self.settle()):
            wait_until("a replica is promoted", lambda: any(
                sentinel.shard_state(it) == "serving" for it in self.nodes if not it.has_exited()))
            workload.work(20)

    def restart(self, _workload: Workload) -> None:
        restart(self.primaries(), self.nodes)


class Cluster(Faults):
    MODE = "feed"
    FAULTS = ["kill_other_primary", "kill_stream_primary", "move_other_slots", "move_stream",
              "exceed_maxmemory", "restart"]
    EVENTS, ALLOWS_DUPLICATES = ["evicted", "expire cold"], True

    def __init__(self, stack: ExitStack, binary: Path, seed: int):
        # With `cluster-copies-min 1`, a shard of two nodes survives the failure of one.
        cluster = topology.cluster(
            binary, topology.which("redis-cli"), 2 * PRIMARIES, 1, NODE_TIMEOUT_MS,
            (*OPTIONS, "--cluster-consistency", "strong", "--cluster-copies-min", "1",
             "--cluster-require-full-coverage", "no", "--maxmemory", "256mb",
             "--maxmemory-policy", "allkeys-lru", "--tiered-storage-path", "values.tier",
             "--tiered-storage-size", "128mb"))
        topology.kill_at_exit(stack, *cluster.servers)
        super().__init__(cluster.servers, seed)
        self.ports = [cluster.port]

    def client(self) -> redis.RedisCluster:
        return redis.RedisCluster(topology.HOST, self.ports[0], decode_responses=True,
                                  require_full_coverage=False, **NO_RETRY)

    def settle(self) -> None:
        wait_until("all nodes are in sync", lambda: sorted(map(sentinel.shard_state, self.servers))
                   == ["in-sync"] * PRIMARIES + ["serving"] * PRIMARIES)
        super().settle()

    def primaries(self) -> list[topology.Server]:
        return [self.servers[self.primary(shard)] for shard in range(PRIMARIES)]

    def primary_of(self, slot: int) -> topology.Server:
        return self.servers[self.primary(self.owner(slot))]

    def other_tag(self) -> tuple[str, int]:
        """Returns a hash tag of the workload and its slot, which is not in the stream's shard."""
        near = self.slots(self.primary(self.owner(STREAM_SLOT)))
        slots = {f"{{{tag}}}": key_slot(b"%d" % tag) for tag in range(TAGS)}
        return self.random.choice([(tag, slot) for tag, slot in slots.items()
                                   if not any(slot in it for it in near)])

    @contextmanager
    def undelivered(self, workload: Workload):
        """Pauses the stream's node, and yields a slot whose outbox has records for it."""
        tag, slot = self.other_tag()
        target, source = connect(self.primary_of(STREAM_SLOT)), connect(self.primary_of(slot))
        target.client_pause(60_000, all=False)
        try:
            for _ in range(20):
                workload.write_expiring(source, tag, 300)
            yield slot
        finally:
            target.client_unpause()

    def replace(self, killed: topology.Server, workload: Workload) -> None:
        node = self.servers.index(killed)
        self.primary(next(shard for shard in range(PRIMARIES) if node in self.shards[shard]))
        workload.work(20)
        killed.start()

    def kill_other_primary(self, workload: Workload) -> None:
        with self.undelivered(workload) as slot:
            (killed := self.primary_of(slot)).kill()
        self.replace(killed, workload)

    def kill_stream_primary(self, workload: Workload) -> None:
        (killed := self.primary_of(STREAM_SLOT)).kill()
        self.replace(killed, workload)

    def move_other_slots(self, workload: Workload) -> None:
        with self.undelivered(workload) as slot:
            # The paused node could not import the slots.
            third = set(range(PRIMARIES)) - {self.owner(slot), self.owner(STREAM_SLOT)}
            self.move_from(slot, third.pop(), 1)

    def move_stream(self, _workload: Workload) -> None:
        self.move_from(STREAM_SLOT, count=1)

    def exceed_maxmemory(self, workload: Workload) -> None:
        """Lowers maxmemory on each primary until values are cold, and then until it evicts."""
        rng = random.Random(self.random.random())
        pages = [f"{PREFIX}page:{number}" for number in range(PAGES)]
        client = self.client()
        for page in pages:
            client.set(page, rng.randbytes(PAGE_BYTES // 2).hex())
        nodes = [connect(server) for server in self.primaries()]
        for node in nodes:
            lower_maxmemory(node, "tiered_cold_keys", PAGES // 10)
        for page in pages[::2]:
            client.pexpire(page, 50)
        workload.work(50)
        for node in nodes:
            lower_maxmemory(node, "evicted_keys", node.info("stats")["evicted_keys"] + 5)
            node.config_set("maxmemory", "256mb")

    def restart(self, workload: Workload) -> None:
        with self.undelivered(workload):
            restart(self.primaries(), self.servers)


def lower_maxmemory(node: redis.Redis, field: str, goal: int) -> None:
    def is_reached() -> bool:
        info = node.info("memory", "stats", "tiered")
        if info[field] < goal:
            used = info["used_memory"] - info["mem_not_counted_for_evict"]
            node.config_set("maxmemory", int(0.97 * min(info["maxmemory"], 1.5 * used)))
        return info[field] >= goal

    wait_until(f"{field} reaches {goal}", is_reached, 0.02)
