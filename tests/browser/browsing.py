"""Tests of the key lists and of the views of values, on a standalone server."""

import re

from playwright.sync_api import expect
from support import Redis, fill_extension_types, server, tree_row

# Records the text that is drawn on a canvas since the canvas was last cleared.
RECORD_LABELS = """{
  const context = CanvasRenderingContext2D.prototype
  const { fillText, clearRect } = context
  context.clearRect = function (...args) {
    this.canvas.dataset.labels = ''
    clearRect.apply(this, args)
  }
  context.fillText = function (text, ...args) {
    this.canvas.dataset.labels += `${text}|`
    fillText.call(this, text, ...args)
  }
}"""

ANY = re.compile(".")


def command_calls(redis, name):
    stats = redis("INFO", "commandstats").decode()
    return int(re.search(rf"cmdstat_{re.escape(name)}:calls=(\d+)", stats)[1])


class BrowsingTests:
    def test_types_have_readable_names(self):
        with server(self.binary) as (port, address):
            names = fill_extension_types(Redis(port))
            with self.page(address, "keys") as page:
                rows, types = page.locator(".keys li"), page.get_by_role("combobox", name="Type")

                def check_list():
                    for key, name in names.items():
                        expect(rows.filter(has_text=key).locator(".type")).to_have_text(name)

                check_list()
                # A type that the server registers without a name in the page fails here.
                expect(types).to_contain_text("Bloom filter")
                built_in = ["all types", "string", "hash", "list", "set", "sorted set", "stream"]
                options = types.locator("option").all_text_contents()
                assert sorted(options) == sorted([*built_in, *names.values()]), options
                types.select_option(label="Bloom filter")
                expect(rows).to_have_text([re.compile("key:bf")])
                rows.get_by_role("link").click()
                expect(page.locator(".value .type")).to_have_text("Bloom filter")
                page.get_by_role("button", name="Big").click()
                page.get_by_role("button", name="Scan keys").click()
                check_list()

    def test_long_time_axes_have_dates(self):
        hour = 3_600_000
        # 14 November 2023, 12:00 UTC.
        noon = 1_699_963_200_000
        with server(self.binary) as (port, address):
            redis = Redis(port)
            for key, hours in {"days": 48, "months": 2400}.items():
                redis("TS.ADD", key, noon, 1)
                redis("TS.ADD", key, noon + hours * hour, 2)
            with self.page(address, "slow", timezone_id="UTC") as page:
                page.evaluate(f"() => {RECORD_LABELS}")

                def expect_labels(pattern):
                    canvas = page.locator("canvas").first
                    expect(canvas).to_have_attribute("data-labels", re.compile(pattern))

                page.goto(f"{address}/#keys/0/=days")
                expect_labels(r"00:00\|15 Nov 2023\|(\d\d:00\|)+00:00\|16 Nov 2023\|")
                page.get_by_role("button", name="Last hour").click()
                expect_labels(r"^11:00\|16 Nov 2023\|11:\d\d\|11:")
                page.goto(f"{address}/#keys/0/=months")
                expect_labels(r"\d+ (Nov|Dec)\|2023\|.*\d+ Jan\|2024\|")

                def run_for_a_day(route):
                    times = {"started": noon - 24 * hour, "now": noon}
                    route.fulfill(json=route.fetch().json() | times)

                page.route("**/api/past/120/*", run_for_a_day)
                page.goto(f"{address}/#overview")
                page.get_by_role("button", name="24 h").click()
                expect_labels(r"\|13 Nov 2023\|.*00:00\|14 Nov 2023\|")
                page.unroute_all(behavior="wait")

    def test_the_key_tree_sums_keys_and_memory_by_prefix(self):
        with server(self.binary) as (port, address), self.page(address, "keys") as page:
            redis = Redis(port)
            users = ["user:1:name", "user:1:mail", "user:2:name", b"user:\xff"]
            for key in [*users, "plain", "a/b", *(f"[log]:{n}" for n in range(130))]:
                redis("SET", key, "v")
            memory = sum(int(redis("MEMORY", "USAGE", key)) for key in users)
            page.get_by_role("button", name="Tree").click()
            expect(page.locator(".end")).to_contain_text("Scanned 136 keys.")
            expect(tree_row(page, "user:")).to_have_text(f"user:4 keys{memory} B")
            expect(page.locator(".tree .name")).to_have_text(["[log]:", "user:", ANY, ANY])
            tree_row(page, "user:").click()
            tree_row(page, "1:").click()
            page.get_by_role("link", name="user:1:mail").click()
            expect(page.locator(".value h2")).to_have_text("user:1:mail")
            expect(tree_row(page, "1:")).to_contain_text("1:2 keys")

            redis("ACL", "SETUSER", "default", "resetkeys", "~user:*", "(+scan ~*)")
            page.get_by_role("button", name="Scan again").click()
            expect(page.get_by_role("alert")).to_contain_text("of 132 keys is unknown: NOPERM")
            expect(tree_row(page, "[log]:")).to_have_text("[log]:130 keys≥ 0 B")
            redis("ACL", "SETUSER", "default", "allkeys")

            tree_row(page, "[log]:").click()
            expect(tree_row(page, "other keys")).to_contain_text("keys30 keys")
            tree_row(page, "other keys").click()
            expect(page.get_by_role("searchbox")).to_have_value(r"\[log\]:*")
            expect(page.locator(".end")).to_have_text("130 keys")
            page.get_by_role("button", name="Tree").click()
            page.get_by_label("Delimiter").fill("/")
            page.keyboard.press("Enter")
            expect(tree_row(page, "a/")).to_contain_text("1 key")

    def test_the_key_tree_estimates_until_all_keys_are_scanned(self):
        with server(self.binary, "--enable-debug-command", "yes") as (port, address):
            redis = Redis(port)
            redis("DEBUG", "POPULATE", 24_000, "item")
            redis("MSET", *(arg for n in range(2000) for arg in (f"user:{n}:name", "v")))
            with self.page(address, "keys") as page:
                page.get_by_role("button", name="Tree").click()
                status = page.locator(".end")
                expect(status).to_contain_text("of 26,000 keys so far. Scan all keys")
                assert command_calls(redis, "memory|usage") < 22_000
                estimate = re.compile(r"≈ 2[34][.\d]*k keys")
                expect(tree_row(page, "item:")).to_contain_text(estimate)
                tree_row(page, "user:").click()
                expect(page.locator(".tree ul .row").first).to_contain_text("≥ 1 key")
                page.get_by_role("button", name="Scan all keys").click()
                expect(status).to_contain_text("Scanned 26,000 keys.")
                expect(tree_row(page, "item:")).to_contain_text("item:24,000 keys")
                expect(tree_row(page, "user:")).to_contain_text("user:2,000 keys")
                expect(tree_row(page, "other keys")).to_contain_text("keys1,000 keys")

    def test_a_stream_shows_its_groups_consumers_and_pending_entries(self):
        with server(self.binary) as (port, address):
            redis = Redis(port)
            for number in range(1, 41):
                redis("XADD", "jobs", f"{number}-0", "task", f"job{number}")
            for group in ["audit", b"mail\xff"]:
                redis("XGROUP", "CREATE", "jobs", group, 0)
            for consumer, count in [("ada", 30), ("bob", 2)]:
                read = ["GROUP", b"mail\xff", consumer, "COUNT", count, "STREAMS", "jobs", ">"]
                redis("XREADGROUP", *read)
            redis("XACK", "jobs", b"mail\xff", "1-0")
            redis("XCLAIM", "jobs", b"mail\xff", "bob", 0, "2-0", "IDLE", 7_200_000)
            redis("XDEL", "jobs", "31-0")
            with self.page(address, "keys/0/=jobs") as page:

                def rows(name):
                    return page.get_by_role("region", name=name).locator("tbody tr")

                def cells(name, index):
                    return rows(name).nth(index).locator("td")

                page.get_by_role("button", name="Consumer groups").click()
                group = [r"mail\xff", "2", "31", "8", "32-0"]
                expect(cells("Consumer groups", 0)).to_have_text(group)
                expect(cells("Consumers", 0)).to_have_text(["ada", "28", ANY, ANY])
                entry = ["2-0", "bob", "2 h 0 min", "2", "taskjob2"]
                expect(cells("Pending", 0)).to_have_text(entry)
                expect(rows("Pending")).to_have_count(25)
                page.get_by_role("button", name="Newer").click()
                ids = [f"{number}-0" for number in range(27, 33)]
                expect(rows("Pending").locator("time")).to_have_text(ids)
                page.get_by_role("button", name="bob").click()
                expect(rows("Pending")).to_contain_text(["job2", "deleted", "job32"])
                expect(rows("Pending")).to_have_count(3)
                redis("XACK", "jobs", b"mail\xff", "2-0")
                page.get_by_role("button", name="Refresh").click()
                expect(rows("Pending")).to_have_count(2)
                page.get_by_role("button", name="audit").click()
                notes = ["No consumers.", "No pending entries."]
                expect(page.locator(".groups .empty")).to_have_text(notes)
