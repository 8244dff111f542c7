"""A private network whose hosts can be partitioned. Each host is a network namespace.

The hosts are connected to a router, which discards the packets between partitioned hosts without
notice. The calling process is one of the hosts. It must have been started with `UNSHARE`, so the
machine's own network is never changed.
"""

from __future__ import annotations

import subprocess
from dataclasses import dataclass

UNSHARE = ["unshare", "--map-root-user", "--net"]


def is_available() -> bool:
    try:
        probe = [*UNSHARE, "ip", "link", "add", "type", "veth"]
        return subprocess.run(probe, capture_output=True).returncode == 0
    except OSError:
        return False


@dataclass(frozen=True)
class Host:
    address: str
    # The prefix of a command that runs on this host.
    launcher: tuple[str, ...] = ()

    def run(self, script: str) -> None:
        subprocess.run([*self.launcher, "sh", "-ec", script], check=True)


class Network:
    def __init__(self, hosts: int):
        self.holders: list[subprocess.Popen] = []
        self.router = self.create_host("")
        self.router.run("echo 1 > /proc/sys/net/ipv4/ip_forward")
        self.local = Host("10.0.0.2")
        self.hosts = [self.create_host(f"10.0.{number}.2") for number in range(1, hosts + 1)]
        for number, host in enumerate([self.local, *self.hosts]):
            link, gateway = f"host{number}", f"10.0.{number}.1"
            host.run(f"""ip link add eth0 type veth peer name {link} netns {self.holders[0].pid}
                         ip address add {host.address}/24 dev eth0
                         ip link set lo up
                         ip link set eth0 up
                         ip route add default via {gateway}""")
            self.router.run(f"ip address add {gateway}/24 dev {link}; ip link set {link} up")

    def create_host(self, address: str) -> Host:
        # The process keeps the namespace alive. It exits with this one, which holds its input.
        holder = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec cat"],
                                  stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.holders.append(holder)
        holder.stdout.readline()
        return Host(address, ("nsenter", f"--net=/proc/{holder.pid}/ns/net"))

    def close(self) -> None:
        self.local.run("ip link delete eth0")
        for holder in self.holders:
            holder.communicate()

    def partition(self, host: Host, others: list[Host]) -> None:
        for other in set(others) - {host}:
            self.router.run(f"""ip rule add priority 1 from {host.address} to {other.address} blackhole
                                ip rule add priority 1 from {other.address} to {host.address} blackhole""")

    def heal(self) -> None:
        self.router.run("ip rule flush priority 1")
