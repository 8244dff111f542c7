"""A replication group of three members, with Sentinel clients. It loses no acknowledged write."""

import shutil
import subprocess

from topology import HOST

from .. import logs, require
from ..applications import Endpoint
from ..applications.base import GROUP
from ..model import DEMOTED, DISCONNECTED, NO_PRIMARY
from ..site import Node
from .base import Deployment, in_parallel, task

FAILOVER = (DISCONNECTED, DEMOTED, NO_PRIMARY)


class Group(Deployment):
    TASKS = [*Deployment.TASKS, ["fail_over"], ["add_member", "remove_member"]]

    def endpoint(self) -> Endpoint:
        if self.nodes[0].is_redis:
            return super().endpoint()
        return self.endpoint_at("sentinel", [node.settings["sentinel-port"] for node in self.nodes])

    def new_node(self, port: int | None = None) -> Node:
        settings = {**self.settings, "sentinel-port": self.site.free_port()}
        return Node(self.site, settings, port=port).start()

    def settle(self) -> None:
        super().settle()
        if not self.nodes[0].is_redis:
            self.wait_until_healthy()

    def check_status(self) -> None:
        super().check_status()
        for node in self.nodes:
            if not node.is_redis:
                self.sentinel(node, "get-master-addr-by-name", str(self.primary().port))

    def sentinel(self, node: Node, command: str, expect: str) -> None:
        self.site.run("redis-cli", *self.site.tls, "-p", node.settings["sentinel-port"],
                      "sentinel", command, GROUP, expect=expect)

    def configure_feed(self, definition: str) -> None:
        self.primary().cli("cluster share config", "change-feed")
        super().configure_feed(definition)

    def change_default_user(self, *rules: str) -> None:
        self.random.choice(self.nodes).cli("acl setuser default", *rules)

    def list_members(self) -> None:
        for holder in self, *self.nodes:
            holder.settings["group-members"] = ",".join(node.address for node in self.nodes)

    def wait_for_successor(self, old: Node) -> None:
        self.site.wait(f"{old} is replaced",
                       lambda: any(it.probe("/primary") for it in self.nodes if it is not old))

    def survive_without(self, node: Node) -> None:
        self.require_unhealthy(f"{node} is down")
        self.wait_for_successor(node)
        self.fleet.verify()

    @task("replication-groups", "importing", "moving", "moving-tls", warnings=logs.GROUP_START)
    def migrate_from_redis(self) -> None:
        self.check_source()
        site, old, source = self.site, self.nodes[0], self.source_options()
        ports = [site.free_port() for _ in range(3)]
        self.settings |= {
            "group-name": GROUP, "group-members": ",".join(f"{HOST}:{port}" for port in ports),
            "appendfsync": "always", "cluster-node-timeout": 5000, "tls-cluster": "yes",
            "cluster-bus-secret": self.random.randbytes(24).hex(), "maxmemory-policy": "noeviction",
            "rdb-format": "native"}
        self.nodes = [self.new_node(port) for port in ports]
        self.wait_until_healthy()
        command = site.documented("import", self.nodes[0].address, *site.tls, *source, "--follow")
        log = site.directory / "import.log"
        with log.open("w") as output:
            tool = subprocess.Popen([site.options.server, *command], env=site.environment(),
                                    stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        site.stack.callback(tool.kill)
        site.wait("the import is in sync",
                  lambda: "The target is in sync" in log.read_text() or tool.poll() is not None)
        self.fleet.work(5)
        with self.fleet.stopped(self.endpoint):
            tool.terminate()
            site.wait("the import has ended", lambda: tool.poll() is not None)
            require(tool.returncode == 0 and "The import is complete" in log.read_text(),
                    f"the import failed:\n{log.read_text()[-1500:]}")
        old.discard()

    @task("moving", warnings=logs.MEMBER_SHUTDOWN)
    def migrate_to_redis(self) -> None:
        self.remove_newer_applications()
        with self.fleet.stopped(self.endpoint):
            primary, new = self.primary(), Node(self.site, {}, is_redis=True)
            primary.configure("rdb-format", "redis14")
            self.rewrite_aof(primary)
            self.shut_down()
            shutil.copytree(primary.directory, new.directory, dirs_exist_ok=True)
            self.nodes = [new.start()]
            new.wait_for(loading=0)

    @task("upgrades", errors=FAILOVER, warnings=logs.MEMBER_SHUTDOWN)
    def restart(self) -> None:
        self.shut_down()
        in_parallel(Node.start, self.nodes)

    @task("strong-consistency", errors=FAILOVER, warnings=logs.MEMBER_SHUTDOWN + logs.SIGTERM)
    def rolling_restart(self) -> None:
        for node in self.random.sample(self.nodes, len(self.nodes)):
            node.shut_down(by_signal=True)
            self.wait_until_ready(node.start())

    @task("replication-groups", errors=FAILOVER, warnings=logs.GROUP_FAILOVER)
    def fail_over(self) -> None:
        old = self.primary()
        self.site.documented("sentinel failover")
        self.sentinel(self.random.choice(self.nodes), "failover", "OK")
        self.wait_for_successor(old)

    @task("replication-groups", errors=FAILOVER, warnings=logs.MEMBER_DOWN + logs.KILLED)
    def kill_primary(self) -> None:
        node = self.primary()
        node.kill()
        self.survive_without(node)
        node.start()

    @task("persistence", errors=FAILOVER,
          warnings=logs.MEMBER_DOWN + logs.KILLED + logs.NO_SPACE + logs.FATAL_AOF_ERROR)
    def fill_disk(self) -> None:
        node = self.primary()
        # With `appendfsync always`, a server exits if it cannot write its AOF.
        node.must_run = False
        with node.full_disk():
            self.site.wait(f"{node} has exited", node.has_exited)
            require(node.process.returncode == 1 and "No space left" in node.tail(),
                    f"{node} exited with status {node.process.returncode}:\n{node.tail(8)}")
            self.survive_without(node)
        node.start()

    @task("replication-groups", warnings=logs.GROUP_JOIN)
    def add_member(self) -> None:
        self.nodes.append(node := self.new_node())
        self.site.tsubame("cluster add-node", self.nodes[0].address, node.address,
                          expect="4 node(s)")
        self.list_members()

    @task("replication-groups", errors=FAILOVER, warnings=logs.MEMBER_SHUTDOWN + logs.REMOVED)
    def remove_member(self) -> None:
        node = self.random.choice(self.nodes[:-1])
        self.site.tsubame("cluster remove-node", self.nodes[-1].address, node.address,
                          expect="3 node(s)")
        self.retire(node)
        self.list_members()
        self.reconfigure_clients()
