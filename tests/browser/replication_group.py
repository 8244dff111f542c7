"""Tests the dashboard of a member of a replication group."""

import os
import re
import secrets
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

from playwright.sync_api import expect
from support import Redis, create_key, free_port, open_section, process, run_line, wait_until

PRELOAD = Path(__file__).parent.parent / "it/support/preload.c"


class Member:
    def __init__(self, ports, directory):
        self.port, self.bus_port, self.admin_port, self.sentinel_port = ports
        self.address, self.url = f"127.0.0.1:{self.port}", f"http://127.0.0.1:{self.admin_port}"
        self.directory, self.process = directory, None
        directory.mkdir()

    def __call__(self, *args):
        # A member closes its connections when its role changes.
        return Redis(self.port)(*args)

    def has_state(self, state):
        return f"cluster_shard_state:{state}\r".encode() in self("INFO", "cluster_info")

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop_replicating(self):
        """Cuts only the replication link. The bus and the dashboard still reach the primary."""
        (self.directory / "primary-refuses").touch()
        self("CLIENT", "KILL", "TYPE", "master")


@contextmanager
def group(binary, *options):
    """Starts three members. Yields them with the primary first, and a function that restarts one."""
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        ports, secret = set(), secrets.token_hex(24)
        while len(ports) < 12:
            ports.add(free_port())
        members = [Member(list(ports)[number::3], Path(directory, str(number))) for number in range(3)]
        addresses = ",".join(f"{member.address}@{member.bus_port}" for member in members)
        environment = dict(os.environ, LD_PRELOAD=f"{directory}/preload.so")
        subprocess.run(["cc", "-shared", "-fPIC", "-o", environment["LD_PRELOAD"], PRELOAD, "-ldl"], check=True)

        def start(member, clock_offset_ms=0):
            (member.directory / "clock-offset").write_text(str(clock_offset_ms))
            args = ["--port", member.port, "--cluster-port", member.bus_port, "--admin-port", member.admin_port,
                    "--sentinel-port", member.sentinel_port, "--group-name", "shop", "--group-members", addresses,
                    "--cluster-bus-secret", secret, "--cluster-node-timeout", 3000, "--appendonly", "yes", "--save", "",
                    "--threads", 1, "--repl-diskless-sync-delay", 0, "--logfile", "log", *options]
            member.process = stack.enter_context(process(binary, *args, cwd=member.directory, env=environment))
            stack.callback(member.process.kill)

        for member in members:
            start(member)
        wait_until(lambda: sum(member.has_state("in-sync") for member in members) == 2)
        yield sorted(members, key=lambda member: member.has_state("in-sync")), start


def member_row(page, member):
    return page.get_by_role("region", name="Members").get_by_role("row").filter(has_text=member.address)


def problems(page):
    return page.get_by_role("status", name="Problems of the group")


class GroupTests:
    def test_a_group_member_is_a_standalone_server_and_shows_a_failover(self):
        with group(self.binary, "--group-consistency", "async") as ((primary, replica, other), _):
            with self.page(primary.url, "keys/5") as page:
                create_key(page, "string", "first", Value="in database 5")
                redis = Redis(primary.port)
                redis("SELECT", 5)
                assert redis("GET", "first") == b"in database 5"
                expect(page.get_by_role("option", name="database 5 · 1")).to_be_attached()
                open_section(page, "Console")
                expect(run_line(page, "mset a 1 b 2")).to_contain_text("OK")
                expect(page.get_by_text("only on the selected node")).to_have_count(0)
                open_section(page, "Overview")
                expect(page.get_by_text("in database 0")).to_be_visible()
                expect(page.get_by_role("group", name="Cluster totals")).to_have_count(0)

            with self.page(replica.url, "console") as page:
                expect(run_line(page, "set a 3")).to_contain_text("READONLY")
                expect(run_line(page, "cluster failover")).to_contain_text("OK")
                open_section(page, "Cluster")
                expect(page.get_by_role("heading", name="Replication group shop")).to_be_visible()
                expect(member_row(page, replica)).to_contain_text(re.compile(r"this node\s*primaryserving(yes|leader)–[-+]?\d+ ms"))
                for member in (primary, other):
                    expect(member_row(page, member)).to_contain_text(re.compile(r"replicain-sync(yes|leader)0 B"))
                expect(page.get_by_role("region", name="Consistency")).to_contain_text("Modeasynca failover can lose")
                expect(page.get_by_text("healthy", exact=True)).to_be_visible()
                expect(problems(page)).to_have_count(0)
                expect(page.get_by_text("This node was promoted to primary").first).to_be_visible()
                expect(page.get_by_role("main")).not_to_contain_text(re.compile("slot|shard", re.I))
                page.set_viewport_size({"width": 360, "height": 740})
                assert page.evaluate("document.documentElement.scrollWidth") <= 360

    def test_a_group_shows_its_degraded_states(self):
        with group(self.binary, "--appendfsync", "always") as ((primary, first, second), start):
            # The page polls members that are down.
            with self.page(second.url, "cluster", expected="Failed to load resource") as page:
                consistency = page.get_by_role("region", name="Consistency")
                expect(consistency).to_contain_text(re.compile("Modestronga write needs 2 copies.*In sync3.*Voters3"))
                first.kill()
                expect(problems(page)).to_contain_text(f"{first.address} is unreachable.")

                wait_until(lambda: b"cluster_shard_copies:2" in primary("INFO", "cluster_info"))
                start(first, clock_offset_ms=30_000)
                expect(member_row(page, first)).to_contain_text(re.compile(r"in-sync.*\+(29|30)\.\d s"))
                expect(problems(page).get_by_role("listitem")).to_have_text([re.compile(f"{first.address} has a clock offset of")])

                first.stop_replicating()
                expect(problems(page)).to_contain_text(f"{first.address} has no link to the primary.")
                expect(member_row(page, first)).to_contain_text("out-of-sync")
                # An eligible replica would otherwise replace the primary.
                second("CONFIG", "SET", "cluster-replica-no-failover", "yes")
                second.stop_replicating()
                expect(member_row(page, primary)).to_contain_text("too-few-copies")
                expect(problems(page)).to_contain_text("No member accepts writes.")
                expect(consistency).to_contain_text("This nodeeligiblehas left the in-sync set, but has all committed writes")

                second.kill()
                primary.kill()
                start(second)
                expect(consistency).to_contain_text("This nodeunconfirmedhas restarted")
                expect(problems(page)).not_to_contain_text("The voters have no leader")
                first.kill()
                expect(problems(page)).to_contain_text("The voters have no leader")
