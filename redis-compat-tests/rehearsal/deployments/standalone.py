"""One server with an AOF. No task loses an acknowledged write, because the machine never fails."""

from .. import logs
from ..model import DEMOTED, DISCONNECTED, DISK_FULL
from ..site import Node
from .base import Deployment, task

SWITCH = (DISCONNECTED, DEMOTED)


class Standalone(Deployment):
    TASKS = [*Deployment.TASKS, ["add_replica", "fail_over", "remove_replica"]]

    def replica(self) -> Node:
        return next(node for node in self.nodes if not node.is_primary())

    def attach(self, node: Node) -> None:
        primary = self.primary()
        self.site.wait(f"{node} answers", node.client.ping)
        node.cli("replicaof", primary.host, primary.port)
        self.nodes.append(node)
        node.wait_for(master_link_status="up")
        self.site.wait(f"{node} is online",
                       lambda: primary.info("replication")["slave0"]["state"] == "online")

    def replace_by(self, node: Node) -> None:
        self.attach(node)
        self.fail_over()
        self.remove_replica()

    @task("moving", "moving-tls", errors=SWITCH, warnings=logs.ROLE_CHANGE)
    def migrate_from_redis(self) -> None:
        self.check_source()
        self.replace_by(self.new_node())

    @task("moving", errors=SWITCH, warnings=logs.ROLE_CHANGE + logs.SHUTDOWN + logs.REDIS_REPLICA)
    def migrate_to_redis(self) -> None:
        self.remove_newer_applications()
        self.replace_by(self.new_redis())

    @task("upgrades", errors=(DISCONNECTED,), warnings=logs.SHUTDOWN)
    def restart(self) -> None:
        node = self.primary()
        node.shut_down()
        node.start()

    @task("upgrades", errors=SWITCH, warnings=logs.ROLE_CHANGE + logs.SHUTDOWN)
    def rolling_restart(self) -> None:
        self.replace_by(self.new_node())

    @task("persistence")
    def add_replica(self) -> None:
        self.attach(self.new_node())

    @task("persistence", errors=SWITCH, warnings=logs.ROLE_CHANGE)
    def fail_over(self) -> None:
        old, new = self.primary(), self.replica()
        old.cli("failover to", new.host, new.port)
        new.wait_for(role="master")
        old.wait_for(role="slave", master_failover_state="no-failover")
        self.reconfigure_clients()

    @task("upgrades", warnings=logs.REPLICA_LEAVES + logs.SHUTDOWN)
    def remove_replica(self) -> None:
        self.retire(self.replica())
        self.primary().wait_for(connected_slaves=0)

    @task("persistence", errors=(DISCONNECTED,), warnings=logs.KILLED)
    def kill_primary(self) -> None:
        node = self.primary()
        node.kill()
        node.start()

    @task("persistence", errors=(DISK_FULL,), warnings=logs.NO_SPACE)
    def fill_disk(self) -> None:
        node = self.primary()
        with node.full_disk():
            self.refuse_writes_on_full_disk(node)
        node.wait_for(aof_last_write_status="ok")
