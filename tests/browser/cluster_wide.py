"""Tests that one node's dashboard covers the whole cluster."""

import os
import re
import signal
import tempfile
import time
from contextlib import contextmanager
from urllib.parse import quote

from playwright.sync_api import expect
from support import (
    Redis,
    cluster,
    create_key,
    fill_extension_types,
    open_section,
    run_line,
    submit,
    tree_row,
    wait_until,
)

# A hash tag for each of the three shards. Their slots are 5061, 7365 and 12182.
TAGS = ["{bar}", "{c}", "{foo}"]


@contextmanager
def filled_cluster(binary, *options):
    """Starts a cluster with 50 keys in each shard. Yields a connection to each node, the primaries
    first, and the dashboard URL of the first node."""
    with cluster(binary, *options) as (port, admin):
        nodes = [Redis(port + index) for index in range(6)]
        for redis, tag in zip(nodes, TAGS):
            redis("MSET", *(arg for number in range(50) for arg in (f"{tag}:{number}", f"value of {tag}")))
        yield nodes, f"http://127.0.0.1:{admin}"


def node_row(page, redis):
    return page.get_by_role("region", name="Nodes").get_by_role("row", name=redis.address)


def search(page, pattern):
    page.get_by_role("searchbox", name="Find keys").fill(pattern)
    return page.locator(".end")


def kill(redis):
    os.kill(int(re.search(rb"process_id:(\d+)", redis("INFO", "server"))[1]), signal.SIGKILL)


def fail_over(replica, nodes):
    """Promotes a replica, and waits until all nodes know that."""
    promoted = re.compile(replica("CLUSTER", "MYID") + rb" \S+ (myself,)?master")
    assert replica("CLUSTER", "FAILOVER") == b"OK"
    wait_until(lambda: all(promoted.search(redis("CLUSTER", "NODES")) for redis in nodes))


class ClusterTests:
    def test_browsing_causes_no_error_replies(self):
        with filled_cluster(self.binary) as (nodes, address):
            names = fill_extension_types(nodes[2], "{foo}")
            # The slots of these keys are 15928, 15495 and 12182.
            for key in ["{}燕", "x{a}{b}", b"\xff{foo}"]:
                nodes[2]("HSET", key, "field", "found")
            for redis in nodes:
                redis("CONFIG", "RESETSTAT")

            def check_errors():
                for redis in nodes:
                    stats = redis("INFO", "stats", "errorstats").decode()
                    errors = re.findall(r"errorstat_\S+", stats)
                    assert "total_error_replies:0\r" in stats, (redis.address, errors)

            # This is the dashboard of the first shard's replica.
            host, port = address.rsplit(":", 1)
            address = f"{host}:{int(port) + 3}"
            with self.page(address) as page:
                value = page.get_by_role("region", name="Value", exact=True)
                for section in ["Slow log", "Clients", "Cluster", "Keys"]:
                    open_section(page, section)
                shown = {"{bar}:7": "of {bar}", "{c}:7": "of {c}", "{foo}:7": "of {foo}"}
                shown |= {"{}燕": "found", "x{a}{b}": "found", **names}
                fragments = {f"={quote(key)}": text for key, text in shown.items()}
                for fragment, text in {"~%2F3tmb299": "found", **fragments}.items():
                    page.goto(f"{address}/#keys/0/{fragment}")
                    expect(value).to_contain_text(text)
                expect(search(page, "{c}:49")).to_have_text("1 key in 3 shards")
                page.get_by_role("button", name="Tree").click()
                expect(page.locator(".end")).to_contain_text("Scanned 163 keys in 3 shards.")
                page.get_by_role("button", name="All", exact=True).click()
                check_errors()

                # The open value and the unfinished scan both refer to the former primary.
                page.goto(f"{address}/#keys/0/={{foo}}:7")
                expect(value).to_contain_text(nodes[2].address)
                expect(search(page, "")).to_contain_text("so far")
                fail_over(nodes[5], nodes)
                page.get_by_role("button", name="Refresh").click()
                expect(value).to_contain_text(nodes[5].address)
                page.get_by_role("button", name="Load more").click()
                expect(page.locator(".end")).to_contain_text("incomplete")
                check_errors()

                open_section(page, "Console")
                page.get_by_role("textbox", name="Command").fill("get")
                expect(page.get_by_role("note", name="Hints")).to_contain_text("GET key")
                for line in ["get {bar}:7", "memory usage {bar}:7", "mset {bar}:7 new"]:
                    expect(run_line(page, line)).to_contain_text(nodes[0].address)
                check_errors()

    def test_strong_cluster_shows_its_in_sync_nodes_and_voters(self):
        with cluster(self.binary, "--strong") as (port, admin):
            with self.page(f"http://127.0.0.1:{admin}", "cluster") as page:
                expected = rf"Modestrong.*serving.*this shard3.*127\.0\.0\.1:{port}.*Voters3"
                expect(page.get_by_role("region", name="Consistency")).to_contain_text(re.compile(expected))

    def test_one_node_shows_and_edits_the_whole_cluster(self):
        options = ["--enable-protected-configs", "yes"]
        with filled_cluster(self.binary, *options) as (nodes, address), self.page(address) as page:
            totals = page.get_by_role("group", name="Cluster totals")
            expect(totals).to_contain_text(re.compile(r"6 of 6.*Keys150in 3 shards.*0 Bhighest"))
            page.get_by_role("link", name="Cluster", exact=True).first.click()
            expect(node_row(page, nodes[2])).to_contain_text(re.compile(r"primaryup.* MB50"))
            expect(node_row(page, nodes[5])).to_contain_text(re.compile(r"replicaup.*0 B"))
            # A paused replica does not apply the writes of its primary.
            nodes[5]("CLIENT", "PAUSE", 60_000, "WRITE")
            nodes[2]("SET", "foo", "x" * 200_000)
            expect(node_row(page, nodes[5])).to_contain_text("195 KB")
            nodes[5]("CLIENT", "UNPAUSE")
            self.check_backup_status(page, nodes)

            page.get_by_role("link", name="Keys", exact=True).click()
            expect(search(page, "*:7")).to_have_text("3 keys in 3 shards")
            page.get_by_role("link", name="{foo}:7").click()
            value = page.get_by_role("region", name="Value", exact=True)
            expect(value).to_contain_text(re.compile(f"{nodes[2].address}.*value of {{foo}}"))
            page.get_by_role("button", name="Edit").click()
            submit(page, "Save", Value="edited")
            assert nodes[2]("GET", "{foo}:7") == b"edited"
            expect(search(page, "")).to_contain_text("so far")
            page.get_by_role("button", name="Load more").click()
            expect(page.locator(".end")).to_have_text("151 keys in 3 shards")
            page.get_by_role("button", name="Big").click()
            page.get_by_role("button", name="Scan keys").click()
            expect(page.locator(".keys .name").first).to_have_text("foo")
            page.get_by_role("button", name="Tree").click()
            expect(page.locator(".end")).to_contain_text("Scanned 151 keys in 3 shards.")
            for tag in TAGS:
                expect(tree_row(page, f"{tag}:")).to_contain_text(":50 keys")

            created = {
                "string": ({"Value": "v"}, ["GET"], b"v"),
                "hash": ({"Field": "f", "Value": "v"}, ["HGETALL"], [b"f", b"v"]),
                "list": ({"Value": "v"}, ["LRANGE", 0, -1], [b"v"]),
                "set": ({"Member": "m"}, ["SMEMBERS"], [b"m"]),
                "zset": ({"Member": "m", "Score": "2"}, ["ZSCORE", "m"], b"2"),
                "stream": ({"Field": "f", "Value": "v"}, ["XLEN"], b"1"),
            }
            for kind, (inputs, (command, *args), reply) in created.items():
                key = "{c}" + kind
                create_key(page, kind, key, Seconds="1000", **inputs)
                expect(value.get_by_role("heading").first).to_have_text(key)
                assert nodes[1](command, key, *args) == reply and int(nodes[1]("TTL", key)) > 900, kind
                if kind != "string":
                    value.get_by_role("button", name="Remove").click()
                    submit(page, "Remove")
                    assert nodes[1](*(["XLEN"] if kind == "stream" else ["EXISTS"]), key) == b"0", kind

            # During a key-by-key migration, a key that is not on the source causes ASK.
            nodes[1]("CLUSTER", "SETSLOT", 12182, "IMPORTING", nodes[2]("CLUSTER", "MYID"))
            nodes[2]("CLUSTER", "SETSLOT", 12182, "MIGRATING", nodes[1]("CLUSTER", "MYID"))
            create_key(page, "hash", "{foo}new", Field="f", Value="asked", Seconds="1000")
            expect(value).to_contain_text(re.compile(f"{nodes[1].address}.*asked"))
            page.get_by_role("button", name="All", exact=True).click()
            expect(search(page, "*:7")).to_contain_text("incomplete")
            expect(page.get_by_role("alert")).to_contain_text("slots were being moved")
            search(page, "{foo}ne*")
            expect(page.locator(".keys .type")).to_have_text(["hash"])

            page.get_by_role("link", name="Console").click()
            expect(run_line(page, "get {foo}:7")).to_contain_text(f'{nodes[2].address}"edited"')
            expect(run_line(page, "hget {foo}new f")).to_contain_text(f'{nodes[1].address}"asked"')
            page.get_by_role("combobox", name="Node").select_option(label=f"{nodes[4].address} · replica")
            expect(run_line(page, "cluster myid")).to_contain_text(nodes[4]("CLUSTER", "MYID").decode())

    def test_a_shard_without_a_working_replica_is_reported(self):
        options = ["--cluster-allow-replica-migration", "no"]
        with (
            filled_cluster(self.binary, *options) as (nodes, address),
            self.page(address, "cluster", expected="502 (Bad Gateway)") as page,
        ):
            warning = page.get_by_role("status", name="Shards without a replica")
            for redis in nodes[3:]:
                expect(node_row(page, redis)).to_contain_text(re.compile(r"replicaup.*\d B"))
            expect(warning).to_have_count(0)

            nodes[3]("CONFIG", "SET", "cluster-replica-no-failover", "yes")
            expect(warning).to_contain_text(f"{nodes[3].address} has automatic failover disabled")
            nodes[3]("CONFIG", "SET", "cluster-replica-no-failover", "no")

            nodes[4]("CLUSTER", "REPLICATE", nodes[0]("CLUSTER", "MYID"))
            nodes[5]("CONFIG", "SET", "primaryauth", "wrong")
            nodes[5]("CLIENT", "KILL", "TYPE", "primary")
            problems = [
                f"{nodes[1].address} (slots 5461–10922): no replica",
                f"{nodes[2].address} (slots 10923–16383): replica {nodes[5].address} has no link",
            ]
            expect(warning).to_contain_text("2 shards have no working replica")
            expect(warning.get_by_role("listitem")).to_contain_text(problems)

            nodes[4]("CLUSTER", "REPLICATE", nodes[1]("CLUSTER", "MYID"))
            kill(nodes[5])
            open_section(page, "Overview")
            expect(warning.get_by_role("listitem")).to_have_text([re.compile("is unreachable")])

    def check_backup_status(self, page, nodes):
        """Checks the Backup column of the open Cluster section."""
        for redis in nodes:
            expect(node_row(page, redis)).to_contain_text("not configured")
        with tempfile.TemporaryDirectory() as directory:
            for redis, url in [(nodes[0], directory), (nodes[1], "/dev/null/backups"), (nodes[3], directory)]:
                redis("CONFIG", "SET", "backup-url", url)
            expect(node_row(page, nodes[0])).to_contain_text(re.compile("streaming.*behind.*snapshot.*ago"))
            expect(node_row(page, nodes[1])).to_contain_text(re.compile("failing.*cannot write /dev/null"))
            expect(node_row(page, nodes[3])).to_contain_text("standby")
            nodes[0]("CONFIG", "SET", "backup-url", "")
            deadline = time.monotonic() + 60
            while b"backup_status:disabled" not in nodes[0]("INFO", "backup"):
                assert time.monotonic() < deadline, "the backup did not stop"
                time.sleep(0.05)

    def test_restricted_users_and_failed_nodes_are_reported(self):
        login = {"username": "shop", "password": "pass"}
        with filled_cluster(self.binary, "--cluster-node-timeout", "60000") as (nodes, address):
            # The second primary does not know the user, and the third allows it only to read.
            rules = ["on", ">pass", "~*:7", "+@read", "+@connection", "+@transaction", "+info", "+cluster|nodes", "+cluster|info"]
            for redis in [nodes[0], *nodes[2:]]:
                redis("ACL", "SETUSER", "shop", *rules, "(+scan ~*)")
            nodes[0]("ACL", "SETUSER", "shop", "+@write")
            for redis in nodes:
                redis("CONFIG", "SET", "requirepass", "secret")
            wait_until(lambda: b"cluster_bus_protection:password" in nodes[0]("CLUSTER", "INFO"))
            with self.page(address, "cluster", expected="Failed to load resource", http_credentials=login) as page:
                expect(node_row(page, nodes[1])).to_contain_text("user rejected")
                expect(page.get_by_role("group", name="Cluster totals")).to_contain_text(re.compile("5 of 6.*Keys≥ 100"))

                page.get_by_role("link", name="Keys", exact=True).click()
                page.get_by_role("button", name="Tree").click()
                expect(tree_row(page, "{foo}:")).to_contain_text("≥ 50 keys")
                expect(page.locator(".end")).to_contain_text("in 2 of 3 shards (incomplete)")
                page.get_by_role("button", name="All", exact=True).click()
                expect(search(page, "*:7")).to_have_text("2 keys in 2 of 3 shards (incomplete)")
                expect(page.get_by_role("alert")).to_contain_text(re.compile(f"{nodes[1].address} .*rejected the user"))
                page.get_by_role("link", name="{foo}:7").click()
                page.get_by_role("button", name="Edit").click()
                submit(page, "Save", error="Permission denied", Value="edited")
                page.keyboard.press("Escape")
                create_key(page, "set", "{foo}new:7", error="Permission denied", Member="m")
                page.keyboard.press("Escape")
                assert nodes[2]("GET", "{foo}:7") == b"value of {foo}" and nodes[2]("DBSIZE") == b"50"
                create_key(page, "set", "{bar}new:7", Member="m")

                page.get_by_role("link", name="Console").click()
                expect(run_line(page, "get {foo}:7")).to_contain_text("value of {foo}")
                expect(run_line(page, "get {foo}:8")).to_contain_text("NOPERM")
                expect(run_line(page, "get {c}:7")).to_contain_text("rejected the user")

                kill(nodes[2])
                page.get_by_role("link", name="Cluster", exact=True).click()
                expect(node_row(page, nodes[2])).to_contain_text("unreachable")
                expect(node_row(page, nodes[5])).to_contain_text("link down")
                page.get_by_role("link", name="Keys", exact=True).click()
                expect(search(page, "*:7")).to_have_text("2 keys in 1 of 3 shards (incomplete)")
                nodes[0]("ACL", "SETUSER", "shop", "-cluster|nodes")
                expect(search(page, "*:8")).to_have_text("1 key (incomplete)")
                expect(page.get_by_role("alert")).to_contain_text("Only this node was searched")
