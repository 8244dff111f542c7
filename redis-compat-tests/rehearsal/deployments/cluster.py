"""A cluster of three shards with asynchronous replication.

Only a killed primary loses acknowledged writes, and only those that its replica has not received.
"""

import time

from .. import logs
from ..applications import Checkout, Endpoint, Jobs, Previews
from ..model import CLUSTER_DOWN, DEMOTED, DISCONNECTED, DISK_FULL, TRY_AGAIN
from ..site import Node
from .base import Deployment, in_parallel, task

SETTINGS = {"cluster-enabled": "yes", "tls-cluster": "yes", "cluster-node-timeout": 5000}
CACHE_SETTINGS = {
    "cluster-databases": 2, "acl-select-database": "yes",
    "user": f"{Previews.USER} on >{Previews.PASSWORD} db={Previews.DB} ~* +@all".split()}
FAILOVER = (DISCONNECTED, DEMOTED, TRY_AGAIN, CLUSTER_DOWN)
UNREACHABLE = "Cluster cannot be connected"


class Cluster(Deployment):
    SHARDS = 3
    TASKS = [*Deployment.TASKS, ["fail_over"], ["add_shard", "remove_shard"]]

    def endpoint(self) -> Endpoint:
        return self.endpoint_at("cluster", [node.port for node in self.nodes])

    def start_redis(self) -> None:
        self.settings |= SETTINGS | CACHE_SETTINGS | {"rdb-format": "native"}
        self.nodes = [self.new_redis(**SETTINGS) for _ in range(self.SHARDS)]
        self.site.redis_cli("--cluster create", *(node.address for node in self.nodes),
                            "--cluster-yes", expect="All 16384 slots covered")
        self.wait_for_agreement()

    def settle(self) -> None:
        super().settle()
        if not self.nodes[0].is_redis:
            self.wait_until_healthy()

    def wait_for_agreement(self) -> None:
        """Waits until every node knows the role of every other node."""
        def agrees(node: Node) -> bool:
            view = node.client.cluster("nodes").values()
            return (len(view) == len(self.nodes)
                    and sum("slave" in it["flags"] for it in view) == len(view) - self.SHARDS
                    and node.client.cluster("info")["cluster_state"] == "ok")

        self.site.wait("the nodes agree", lambda: all(map(agrees, self.nodes)))

    def replica_of(self, primary: Node) -> Node:
        return next(node for node in self.nodes
                    if node.info("replication").get("master_port") == primary.port)

    def owner_of(self, key: str) -> Node:
        client = self.nodes[0].client
        slot = client.cluster("keyslot", key)
        port = next(primary[1] for first, last, primary, *_ in client.cluster("slots")
                    if first <= slot <= last)
        return next(node for node in self.nodes if node.port == port)

    def attach(self, replicas: list[Node], primaries: list[Node]) -> None:
        for replica, primary in zip(replicas, primaries, strict=True):
            primary_id = primary.client.cluster("myid")
            if replica.is_redis and not primary.is_redis:
                # Redis cannot prove the password, so a member has to introduce it.
                primary.cli("cluster meet", replica.host, replica.port)
                self.site.wait(f"{replica} has been added", lambda: "OK" in replica.cli(
                    "cluster replicate", primary_id, expect=None), 0.5)
                continue
            add = ["--cluster add-node", replica.address, primary.address, "--cluster-slave",
                   "--cluster-master-id", primary_id]
            self.site.wait(f"{replica} has been added",
                           lambda: "added correctly" in self.site.redis_cli(*add, expect=None), 0.5)
        self.nodes += replicas
        for replica in replicas:
            replica.wait_for(master_link_status="up")
        self.wait_for_agreement()

    def promote(self, replica: Node) -> None:
        """As the guide says, repeats a failover that has not finished after five seconds."""
        port = replica.info("replication")["master_port"]
        next_attempt = 0.0

        def is_promoted() -> bool:
            nonlocal next_attempt
            if not replica.is_primary() and time.monotonic() > next_attempt:
                replica.cli("cluster failover", expect=None)
                next_attempt = time.monotonic() + 5
            return replica.is_primary()

        self.site.wait(f"{replica} is promoted", is_promoted)
        next(node for node in self.nodes if node.port == port).wait_for(role="slave")

    def replace_by(self, new: list[Node]) -> None:
        """Promotes the attached nodes that are still replicas, and removes all other nodes."""
        old = [node for node in self.nodes if node not in new]
        for node in new:
            if not node.is_primary():
                self.promote(node)
        self.wait_for_agreement()
        with self.fleet.stopped(lambda: self.endpoint_at("cluster", [node.port for node in new])):
            pass
        for node in old:
            self.site.redis_cli("--cluster del-node", new[0].address, node.client.cluster("myid"))
        in_parallel(self.retire, old)

    @task("moving", "moving-tls", "cluster", errors=FAILOVER,
          warnings=logs.CLUSTER_NODE_DOWN + logs.REMOVED)
    def migrate_from_redis(self) -> None:
        self.check_source()
        primaries = [self.new_node() for _ in range(self.SHARDS)]
        self.attach(primaries, self.primaries())
        self.replace_by(primaries)
        replicas = [self.new_node() for _ in range(self.SHARDS)]
        self.site.tsubame("cluster add-node", self.nodes[0].address,
                          *(node.address for node in replicas), "--shards", 0, expect="6 node(s)")
        self.nodes += replicas

    @task("moving", errors=FAILOVER,
          warnings=(*logs.CLUSTER_NODE_DOWN, *logs.REMOVED, *logs.SHUTDOWN, *logs.REDIS_REPLICA,
                    *logs.FEED_ON_REDIS))
    def migrate_to_redis(self) -> None:
        self.remove_newer_applications()
        # A Redis cluster has only database 0.
        for node in self.primaries():
            self.site.run("redis-cli", *self.site.tls, "-p", node.port, "-n", Previews.DB,
                          "flushdb", expect="OK")
        successors = {node: self.new_redis(**SETTINGS) for node in self.primaries()}
        self.attach([*successors.values()], [*successors])
        # Once Redis has the stream, the other shards accept writes but cannot deliver them.
        first = self.owner_of(Checkout.STREAM)
        cart = next(key for key in Checkout.CARTS if self.owner_of(key) is not first)
        sender = self.owner_of(cart)
        self.promote(successors[first])
        self.run_on_key("hset", cart, "last", "undelivered")
        self.site.wait(f"{sender} reports that Redis refuses the feed",
                       lambda: "unknown command" in sender.info("feeds").get("feed_0_error", ""))
        self.replace_by([*successors.values()])
        self.run_on_key("hget", cart, "last", expect="undelivered")
        self.run_on_key("xinfo", "groups", Checkout.STREAM, expect=Checkout.GROUP)

    @task("upgrades", errors=(*FAILOVER, UNREACHABLE), warnings=logs.CLUSTER_RESTART)
    def restart(self) -> None:
        # BullMQ 6.7 can close its blocking connection for good while all nodes are down.
        with self.fleet.stopped(self.endpoint, only=Jobs):
            self.shut_down()
            in_parallel(Node.start, self.nodes)
            self.settle()

    @task("upgrades", errors=FAILOVER, warnings=logs.CLUSTER_NODE_DOWN + logs.SHUTDOWN)
    def rolling_restart(self) -> None:
        def restart(node: Node) -> None:
            node.shut_down()
            node.start().wait_for(master_link_status="up")

        shards = {primary: self.replica_of(primary) for primary in self.primaries()}
        for replica in shards.values():
            restart(replica)
        for primary, replica in shards.items():
            self.promote(replica)
            restart(primary)
        self.settle()
        self.site.redis_cli("--cluster check", self.nodes[0].address, expect="All 16384 slots")

    @task("cluster", errors=(DEMOTED, TRY_AGAIN), warnings=logs.CLUSTER_FAILOVER)
    def fail_over(self) -> None:
        old = self.primary()
        self.site.tsubame("cluster failover", self.nodes[0].address, old.address, expect="Promote")
        old.wait_for(role="slave")

    @task("cluster", errors=FAILOVER,
          warnings=logs.CLUSTER_NODE_DOWN + logs.KILLED + logs.LOST_WRITES)
    def kill_primary(self) -> None:
        node = self.primary()
        replica = self.replica_of(node)
        with self.fleet.promises.unreplicated.open():
            offset = node.info("replication")["master_repl_offset"]
            self.site.wait(f"{replica} has all earlier writes",
                           lambda: replica.info("replication")["slave_repl_offset"] >= offset, 0.01)
            node.kill()
        self.require_unhealthy(f"{node} is down")
        replica.wait_for(role="master")
        self.fleet.verify()
        node.start()

    @task("persistence", errors=(DISK_FULL,), warnings=logs.NO_SPACE)
    def fill_disk(self) -> None:
        node = self.primary()
        with node.full_disk():
            self.refuse_writes_on_full_disk(node)
            self.require_unhealthy(f"{node} refuses writes")
        node.wait_for(aof_last_write_status="ok")

    @task("cluster", errors=(TRY_AGAIN,), warnings=logs.UNCOVERED + logs.SLOTS_MOVE)
    def add_shard(self) -> None:
        new = [self.new_node(), self.new_node()]
        self.site.tsubame("cluster add-node", self.nodes[0].address,
                          *(node.address for node in new), expect="4 shard(s) and 8 node(s)")
        self.nodes += new

    @task("cluster", errors=(DISCONNECTED, TRY_AGAIN, CLUSTER_DOWN),
          warnings=logs.CLUSTER_NODE_DOWN + logs.REMOVED + logs.SHUTDOWN)
    def remove_shard(self) -> None:
        shard = self.nodes[-2:]
        primary = next(filter(Node.is_primary, shard))
        self.site.tsubame("cluster remove-node", self.nodes[0].address, primary.address, "--shard",
                          expect="3 shard(s) and 6 node(s)")
        in_parallel(self.retire, shard)
