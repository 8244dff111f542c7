"""The tasks and the status checks that all deployments share."""

import random
import shutil
import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import redis
from topology import TopologyError

from .. import Failure, logs, require
from ..applications import (PORTABLE, Catalog, Checkout, Endpoint, Fleet, Previews, Publishing,
                            Search)
from ..applications.messaging import read_group
from ..model import keeps_growing
from ..site import Node, Site

MEMORY_SHARE = 0.8
DATABASE_LIMITS = (f"0 evict none, {Previews.DB} evict all maxmemory {Previews.QUOTA_BYTES} "
                   f"rate {Previews.RATE}")
# Exceeds `repl-timeout`, for which a primary retains its log for a replica that was removed.
WARM_UP_SECONDS = 75


def task(*guides: str, errors: tuple[str, ...] = (), warnings: tuple[str, ...] = ()):
    """Declares a task, with its guides, and the client errors and log warnings that it can cause."""
    def declare(method):
        method.guides, method.errors, method.warnings = list(guides), errors, warnings
        return method

    return declare


class Deployment:
    """A subclass adds `start_redis`, `migrate_from_redis`, `migrate_to_redis` and its own tasks."""

    SHARDS = 1
    # Each round shuffles these lists. The tasks within a list depend on each other.
    TASKS = [["rotate_password"], ["rotate_certificate"], ["back_up_and_restore"],
             ["undo_flushall"], ["kill_primary"], ["fill_disk"], ["restart"], ["rolling_restart"]]

    def __init__(self, site: Site, fleet: Fleet):
        self.site, self.fleet = site, fleet
        self.random = random.Random(site.options.seed)
        self.nodes: list[Node] = []
        self.backups = site.directory / "backups"
        site.stack.callback(shutil.rmtree, self.backups, ignore_errors=True)
        # The unread entries of the feed that `undo_flushall` has deleted and restored on each node.
        self.flushed_entries: dict[Node, int] = {}
        # The settings of each new Tsubame node. `limit_memory` lowers the limit.
        self.settings = {"maxmemory": (40 if site.options.small else 100) << 20,
                         "maxmemory-policy": "volatile-lru", "backup-url": f"file://{self.backups}",
                         "database-limits": DATABASE_LIMITS}

    def endpoint(self) -> Endpoint:
        return self.endpoint_at("server", [self.primary().port])

    def endpoint_at(self, kind: str, ports: list[int]) -> Endpoint:
        return Endpoint(kind, ports, self.site.password, self.site.tls_options())

    def new_node(self) -> Node:
        return Node(self.site, {**self.settings, "primaryauth": self.site.password}).start()

    def new_redis(self, **settings) -> Node:
        settings["masterauth"] = self.site.password
        return Node(self.site, settings, is_redis=True).start()

    def start_redis(self) -> None:
        self.nodes = [self.new_redis()]

    def primaries(self) -> list[Node]:
        return [node for node in self.nodes if node.must_run and node.is_primary()]

    def primary(self) -> Node:
        primaries = self.primaries()
        require(len(primaries) == self.SHARDS, f"{len(primaries)} nodes claim to be a primary")
        return self.random.choice(primaries)

    def shut_down(self) -> None:
        """Stops the primaries first, because each waits until its replicas have all writes."""
        primaries = self.primaries()
        in_parallel(Node.shut_down, primaries)
        in_parallel(Node.shut_down, [node for node in self.nodes if node not in primaries])

    def retire(self, node: Node) -> None:
        node.shut_down()
        node.discard()
        self.nodes.remove(node)

    def reconfigure_clients(self) -> None:
        with self.fleet.stopped(self.endpoint):
            pass

    def verify_catalog(self, endpoint: Endpoint | None = None) -> None:
        self.fleet.applications[Catalog].verify_all(endpoint or self.endpoint())

    def wait_until_ready(self, node: Node) -> None:
        self.site.wait(f"{node} is ready", lambda: node.probe("/ready"), 0.05)
        require(not node.info("persistence")["loading"], f"{node} is ready while it loads")

    def status(self) -> str:
        site, node = self.site, next(node for node in self.nodes if node.must_run)
        return site.run(site.options.server, "cluster", "status", node.address, *site.tls,
                        expect=None)

    def wait_until_healthy(self) -> None:
        try:
            self.site.wait("the status is healthy", lambda: "is healthy" in self.status(), 0.3)
        except TopologyError as timeout:
            raise Failure(f"{timeout}:\n{self.status()}") from None

    def require_unhealthy(self, cause: str) -> None:
        status = self.status()
        require("is healthy" not in status, f"{cause}, but the status is:\n{status}")

    def settle(self) -> None:
        """Waits until the deployment reports that it has recovered."""
        for node in self.nodes:
            if not node.is_redis:
                self.wait_until_ready(node)

    def check_status(self) -> None:
        """Compares the reports of the nodes with the fact that all applications work."""
        for node in self.nodes:
            if node.is_redis:
                continue
            node.check_evictions()
            require(node.probe("/health"), f"/health fails on {node}")
            if self.settings.get("change-feed"):
                self.check_feed(node)
            is_primary = node.is_primary()
            require(node.probe("/primary") == is_primary, f"/primary is wrong on {node}")
            if is_primary:
                node.wait_for(aof_last_write_status="ok", backup_status="streaming")
                self.site.wait(f"the cache of {node} is within its quota",
                               lambda: cache_info(node)["used_memory"] < 1.1 * Previews.QUOTA_BYTES)
            else:
                node.wait_for(master_link_status="up", replica_promotion_blocker="none")

    def check_feed(self, node: Node) -> None:
        self.site.wait(f"the feed of {node} works", lambda: feed_info(node)["status"] == "ok")
        info = feed_info(node)
        flushed = self.flushed_entries.get(node)
        require(not info["dropped"] and info["trimmed_unread"] in (0, flushed),
                f"{node} lost changes: {info}")

    def configure_feed(self, definition: str) -> None:
        self.settings["change-feed"] = definition
        for node in self.nodes:
            node.configure("change-feed", definition)

    def wait_for_feed(self) -> None:
        for node in self.primaries():
            self.site.wait(f"the outbox of {node} is empty", lambda: not feed_info(node)["pending"])

    def run_on_key(self, *command, expect: str = "") -> None:
        self.site.run("redis-cli", *self.site.tls, "-c", "-e", "-p", self.primary().port, *command,
                      expect=expect)

    def remove_newer_applications(self) -> None:
        """Redis lacks their features. The feed stays defined, which must not disturb Redis."""
        for kind in Search, Previews, Checkout:
            self.fleet.remove(kind)

    def memory_used(self) -> int:
        """Returns the bytes that count towards maxmemory on the fullest primary."""
        return max(counted_memory(node.info("memory")) for node in self.primaries())

    def refuse_writes_on_full_disk(self, node: Node) -> None:
        errors = sum(application.errors for application in self.fleet)
        node.wait_for(aof_last_write_status="err")
        require(node.metric("redis_aof_last_write_status") == 0, "the metrics hide a full disk")
        self.site.wait("an application is refused",
                       lambda: sum(application.errors for application in self.fleet) > errors)

    def source_options(self) -> list[str]:
        tls = [f"--source-{word[2:]}" if word.startswith("--") else word for word in self.site.tls]
        return ["--from", self.nodes[0].address, *tls]

    def check_source(self) -> None:
        self.site.tsubame("import --check", *self.source_options(), expect="can move", tls=False)

    def rewrite_aof(self, node: Node) -> None:
        idle = {"aof_rewrite_in_progress": 0, "aof_rewrite_scheduled": 0}
        node.wait_for(**idle)
        node.cli("bgrewriteaof", expect="Background")
        node.wait_for(**idle, aof_last_bgrewrite_status="ok")

    @task("moving")
    def start_on_redis(self) -> None:
        self.start_redis()
        self.fleet.add([Catalog], self.endpoint())
        self.fleet.verify()
        self.fleet.add(PORTABLE, self.endpoint())

    @task("search", errors=("^BusyLoadingError",))
    def create_indexes(self) -> None:
        self.fleet.add([Search], self.endpoint())

    @task("database-limits")
    def add_cache(self) -> None:
        self.fleet.add([Previews], self.endpoint())
        for node in self.primaries():
            self.site.wait(f"{node} evicts from the cache", lambda: cache_info(node)["evicted_keys"])

    @task("compatibility")
    def use_newer_commands(self) -> None:
        self.fleet.add([Publishing], self.endpoint())

    @task("change-feeds", warnings=logs.NEW_FEED)
    def add_feed(self) -> None:
        self.configure_feed(Checkout.FEED)
        self.fleet.add([Checkout], self.endpoint())

    @task("moving")
    def remove_member_ttls(self) -> None:
        """Prepares the migration to Redis, which can neither load nor replicate these TTLs."""
        def count_keys() -> int:
            return sum(node.info("keyspace")["db0"]["subexpiry"] for node in self.primaries())

        site, members = self.site, Publishing.ARTICLES
        self.fleet.remove(Publishing)
        site.documented("subexpiry")
        require(count_keys(), "INFO does not count the sets with member TTLs")
        for tag in Publishing.TAGS:
            self.run_on_key(*site.documented("spersist", tag, "members", len(members), *members))
        site.wait("no member has a TTL", lambda: not count_keys())

    @task("tuning")
    def limit_memory(self) -> None:
        """Sets maxmemory so that the compressed data and the buffers take 80% of it."""
        def is_compressed(node: Node) -> bool:
            info = node.info("memory")
            # The values that the applications use stay pending.
            pending_max = max(counted_memory(info) / 10, 3 << 20)
            return info.get("compression_pending_bytes", 0) < pending_max

        def final_memory(node: Node) -> int:
            """Includes the part of the backlog that is still empty."""
            info = node.info("memory", "replication")
            backlog = min(info["repl_backlog_size"], info["maxmemory"] // 16)
            backlog *= info["repl_backlog_active"]
            return counted_memory(info) + max(backlog - info["mem_replication_backlog"], 0)

        self.site.wait("the data is compressed", lambda: all(map(is_compressed, self.primaries())))
        # The size of the backlog follows the limit.
        for _ in range(2):
            used = max(map(final_memory, self.primaries()))
            self.settings["maxmemory"] = int(used / MEMORY_SHARE)
            for node in self.nodes:
                node.configure("maxmemory", self.settings["maxmemory"])
            self.fleet.work(3)

    @task("security", warnings=logs.OLD_PASSWORD)
    def rotate_password(self) -> None:
        old, new = self.site.password, f"secret-{self.random.getrandbits(64):x}"
        self.change_default_user(f">{new}")
        for node in self.nodes:
            self.site.wait(f"{node} accepts the new password", lambda: self.accepts(node, new))
        self.site.password = new
        for node in self.nodes:
            node.log_in()
            node.settings["requirepass"] = new
            if "primaryauth" in node.settings:
                node.configure("primaryauth", new)
        self.reconfigure_clients()
        self.change_default_user("resetpass", f">{new}")
        for node in self.nodes:
            self.site.wait(f"{node} refuses the old password", lambda: not self.accepts(node, old))

    def change_default_user(self, *rules: str) -> None:
        for node in self.nodes:
            node.cli("acl setuser default", *rules)

    def accepts(self, node: Node, password: str) -> bool:
        try:
            return node.client.auth(password)
        except redis.AuthenticationError:
            return False

    @task("security")
    def rotate_certificate(self) -> None:
        site = self.site
        site.issue_certificate()
        issued = ssl.PEM_cert_to_DER_cert(Path(site.cert).read_text())
        context = ssl.create_default_context(cafile=site.ca)
        context.load_cert_chain(site.cert, site.key)
        for node in self.nodes:
            node.configure("tls-cert-file", site.cert)
            with context.wrap_socket(socket.socket(), server_hostname=node.host) as connection:
                connection.connect((node.host, node.port))
                require(connection.getpeercert(True) == issued, f"{node} has the old certificate")

    @task("backup", "persistence", "change-feeds")
    def back_up_and_restore(self) -> None:
        """Takes a backup under load, and restores it into a new server with as much memory."""
        site, primary = self.site, self.primary()
        site.tsubame("backup create", "nightly", "--from", primary.address, expect="Created")
        site.tsubame("backup verify", "nightly", expect="Verified", tls=False)
        target = Node(site, {"maxmemory": self.settings["maxmemory"] * self.SHARDS}).start()
        self.wait_until_ready(target)
        target.configure("change-feed", Checkout.FEED)
        site.tsubame("backup restore", "nightly", "--to", target.address, expect="Restored")
        self.verify_catalog(self.endpoint_at("server", [target.port]))
        indexes = sorted(target.client.execute_command("FT._LIST"))
        require(indexes == ["cities", "documents"], f"the backup has the indexes {indexes}")
        # The feed continues the restored stream.
        target.client.hset(Checkout.CARTS[0], "last", "restored")
        site.wait(f"the feed of {target} reaches the restored group", lambda: any(
            fields.get("f:last") == "restored" for _, fields in read_group(
                target.client, Checkout.GROUP, Checkout.CONSUMER, Checkout.STREAM, ">")))
        target.discard()
        shutil.rmtree(site.directory / "nightly")
        self.rewrite_aof(primary)

    @task("backup", "change-feeds", errors=("^BusyLoadingError",), warnings=logs.NEW_FEED)
    def undo_flushall(self) -> None:
        """Restores the continuous backup. The applications then expect all of their writes."""
        site = self.site
        with self.fleet.stopped(self.endpoint), self.fleet.promises.uncaptured.open():
            self.wait_for_feed()
            # As in the guide. A restore may lack the writes of the last 100 ms.
            time.sleep(1)
            before = time.time()
            for node in self.primaries():
                node.cli("flushall")
            self.wait_for_feed()
            self.run_on_key("xrange", Checkout.STREAM, "-", "+", expect="event\nflush")
            for node in self.primaries():
                self.flushed_entries[node] = feed_info(node)["trimmed_unread"]
                site.wait(f"{node} has uploaded that time", lambda: (
                    time.time() - node.info("backup")["backup_lag_seconds"] > before + 1))
            site.tsubame("backup list", self.backups, expect="can be restored", tls=False)
            site.tsubame("backup restore", self.backups, "--to", self.primary().address,
                         "--at", int(before * 1000), expect="Restored")

    @task()
    def run_undisturbed(self, until: float) -> None:
        """Watches for leaks, which the restarts of the other tasks would hide."""
        # After a restart, the caches of 16 workers grow for minutes. Unlike a leak, they stop, so
        # the window moves on for a limited time.
        deadline = until + max(2 * (until - time.monotonic()), WARM_UP_SECONDS)
        samples: list[list[dict]] = []
        while len(samples) < 9 or time.monotonic() < until:
            samples.append(self.sample_memory())
        while growth := self.find_growth(samples):
            require(time.monotonic() < deadline, f"memory keeps growing; {growth}")
            third = len(samples) // 3
            samples = samples[third:] + [self.sample_memory() for _ in range(third)]

    def sample_memory(self) -> list[dict]:
        self.fleet.work(3 if self.site.options.small else 50)
        infos = [node.info("memory") for node in self.nodes]
        for node, info in zip(self.nodes, infos):
            self.site.log(f"{node}: {counted_memory(info)} of {info['used_memory']} bytes count, "
                          f"and Lua uses {info['used_memory_lua']}")
        return infos

    def find_growth(self, samples: list[list[dict]]) -> str | None:
        limit = self.settings["maxmemory"]
        for node, infos in zip(self.nodes, zip(*samples)):
            for field, tolerance in (("used_memory", max(limit / 100, 1 << 19)),
                                     ("used_memory_rss", max(limit / 20, 4 << 20))):
                # The backlog of a restarted node grows up to its limit.
                series = [info[field] - info["mem_replication_backlog"] for info in infos]
                summary = f"{field} of {node}: {series[::len(series) // 9]}"
                self.site.log(summary)
                if keeps_growing(series, tolerance):
                    return summary
        return None


def in_parallel(action, nodes: list[Node]) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(action, nodes))


def cache_info(node: Node) -> dict:
    return node.info("databases")[f"database_{Previews.DB}"]


def feed_info(node: Node) -> dict:
    return node.info("feeds")["feed_0"]


def counted_memory(info: dict) -> int:
    return info["used_memory"] - info["mem_not_counted_for_evict"]
