#!/usr/bin/env python3
"""Tests the dashboard in a real browser.

usage: run.py --server BINARY [--browser CHROMIUM] [--only NAME] [--page DIR] [--screenshots DIR]

Requires the `playwright` package, but not its bundled browsers. With --page, the page's files are served from
a directory (src/admin/dashboard), so the server need not be rebuilt after each change. With --screenshots, the
README screenshots are taken instead of running the tests. They look best with the Inter font installed.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import time
import traceback
from contextlib import ExitStack, contextmanager
from pathlib import Path

from browsing import BrowsingTests
from cluster_wide import ClusterTests
from editing import EditingTests
from playwright.sync_api import expect, sync_playwright
from replication_group import GroupTests
from support import LOADED, Redis, cluster, fill, load, open_section, serve_from, server, wait_until

BROWSERS = ["chromium", "chromium-browser", "google-chrome", "google-chrome-stable"]
SECTIONS = ["overview", "keys", "slow", "clients", "cluster", "console", "search"]
PHONE = {"width": 360, "height": 740}
TIMEOUT_MS = 60_000
expect.set_options(timeout=TIMEOUT_MS)

# Tests often wait for the next poll of the nodes or of tiered storage, which takes two seconds.
POLL_FASTER = """{
  const original = setTimeout
  window.setTimeout = (work, ms, ...args) => original(work, ms === 2000 ? 500 : ms, ...args)
}"""


class Tests(BrowsingTests, ClusterTests, EditingTests, GroupTests):
    def __init__(self, binary, browser, directory):
        self.binary, self.browser, self.directory = binary, browser, directory
        self.stack = ExitStack()
        self.port, self.address = self.stack.enter_context(server(binary, "--enable-debug-command", "yes"))
        self.redis = fill(self.port)

    @contextmanager
    def page(self, address=None, section="overview", expected=None, **options):
        """Opens a page. Fails on console errors and requests to other hosts, unless they contain
        `expected`."""
        address = address or self.address
        context = self.browser.new_context(**options)
        context.add_init_script(POLL_FASTER)
        serve_from(self.directory, context)
        page = context.new_page()
        page.set_default_timeout(TIMEOUT_MS)
        errors = []
        page.on("console", lambda message: message.type in ("error", "warning") and errors.append(message.text))
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.on("request", lambda request: request.url.startswith(address) or errors.append(request.url))
        page.goto(f"{address}/#{section}")
        yield page
        context.close()
        errors = [text for text in errors if not (expected and expected in text)]
        assert not errors, errors

    def test_every_section_opens_without_errors(self):
        with self.page() as page:
            for name in ["Keys", "Slow log", "Clients", "Cluster", "Console", "Overview"]:
                open_section(page, name)
                expect(page.get_by_role("heading", level=1)).to_be_visible()

    def test_charts_show_the_load(self):
        with load(self.port, lambda n: [("SET", f"load:{n % 50}", n), ("GET", f"load:{n % 50}")]), self.page() as page:
            requests = page.get_by_role("img", name="Requests per second")
            expect(requests).to_have_attribute("aria-label", re.compile(r"set [1-9].*get [1-9]"))
            expect(page.get_by_role("img", name="Latency")).to_have_attribute("aria-label", re.compile(r"p99 [\d.]+ [µm]s"))
            row = page.get_by_role("row", name=re.compile("^GET "))
            row.get_by_role("button").click()
            expect(page.get_by_role("heading", name="Requests per second: get")).to_be_visible()
            # Every chart must contain coloured pixels.
            coloured = """canvas => {
              const copy = new OffscreenCanvas(canvas.width, canvas.height).getContext('2d')
              copy.drawImage(canvas, 0, 0)
              const { data } = copy.getImageData(0, 0, canvas.width, canvas.height)
              let count = 0
              for (let at = 0; at < data.length; at += 4) {
                const [red, green, blue, alpha] = data.subarray(at, at + 4)
                count += alpha > 100 && Math.max(red, green, blue) - Math.min(red, green, blue) > 60
              }
              return count
            }"""
            for chart in page.locator("canvas").all():
                wait_until(lambda: chart.evaluate(coloured) > 20)

    def test_tiered_storage_is_shown_only_if_it_is_enabled(self):
        tier = "--maxmemory 8mb --tiered-storage-path tier --tiered-storage-size 64mb --enable-debug-command yes"
        with server(self.binary, *tier.split()) as (port, address), self.page(address, viewport=PHONE) as page:
            redis, panel = Redis(port), page.get_by_role("region", name="Tiered storage")
            expect(panel).to_contain_text(re.compile(r"Cold keys\s*0"))
            for number in range(600):
                redis("SET", number, "x" * 20_000)
            expect(panel).to_contain_text(re.compile(r"Cold keys\s*[1-9]\d\d"))
            expect(panel.get_by_role("status")).to_have_count(0)
            assert page.evaluate("document.documentElement.scrollWidth") <= PHONE["width"]
            open_section(page, "Keys")
            page.get_by_role("button", name="Tree").click()
            expect(page.get_by_text("reads its value from tiered storage")).to_be_visible()
            page.get_by_role("button", name="Scan keys").click()
            expect(page.locator(".end")).to_contain_text("Scanned 600 keys")
            open_section(page, "Overview")
            redis("DEBUG", "TIERED-STORAGE-FAULTS", "WRITE-ERROR", 100)
            # The server refuses writes once the memory is full.
            try:
                for number in range(600, 900):
                    redis("SET", number, "x" * 20_000)
            except AssertionError as error:
                assert "-OOM" in str(error), error
            expect(panel.get_by_role("status").first).to_contain_text("Writes to the device fail")
        with self.page() as page:
            # The second request starts only after the first reply has been handled.
            for _ in range(2):
                page.wait_for_event("response", lambda response: "tiered" in (response.request.post_data or ""))
            expect(page.get_by_role("region", name="Tiered storage")).to_have_count(0)

    def test_databases_are_shown_only_if_they_have_limits(self):
        limits = "0 evict none, 1 evict all maxmemory 64kb rate 5000"
        with server(self.binary, "--database-limits", limits) as (port, address), self.page(address, viewport=PHONE) as page:
            redis, table = Redis(port), page.get_by_role("region", name="Databases")
            queue, cache = (table.get_by_role("row").nth(at).get_by_role("cell") for at in (1, 2))
            expect(cache).to_have_text(["1", "allkeys-lru", "0 B", "64 KB", "5k/s", "0", "0", "0"])
            redis("SELECT", 1)
            for number in range(100):
                redis("SET", number, os.urandom(2000).hex())
            expect(cache.nth(2)).to_contain_text("KB")
            expect(cache.nth(5)).to_have_text(re.compile(r"[1-9]\d"))
            expect(queue).to_have_text(["0", "noeviction", "0 B", "no limit", "no limit", "0", "0", "0"])
            assert page.evaluate("document.documentElement.scrollWidth") <= PHONE["width"]
            redis("CONFIG", "SET", "database-limits", "")
            expect(table).to_have_count(0)

    def test_change_feeds_show_their_lag_and_errors(self):
        with server(self.binary, "--change-feed", "gone maxlen=5") as (port, address), self.page(address, viewport=PHONE) as page:
            redis, table = Redis(port), page.get_by_role("region", name="Change feeds")
            cells = table.get_by_role("row").nth(1).get_by_role("cell")
            redis("XGROUP", "CREATE", "gone", "billing", "$", "MKSTREAM")
            for number in range(8):
                redis("SET", number, "value")
            # One of the five entries is the gap.
            expect(cells).to_have_text(["gone", "0", "full", "0", "0", "5", "5", re.compile(r"\d.*s"), "4"])
            assert page.evaluate("document.documentElement.scrollWidth") <= PHONE["width"]
            redis("SET", "gone", "not a stream")
            redis("DEL", 0)
            expect(cells.nth(2)).to_contain_text("WRONGTYPE")
            expect(cells.nth(3)).to_have_text("1")
            redis("DEL", "gone")
            redis("CONFIG", "SET", "change-feed", "")
            expect(table).to_have_count(0)

    def test_every_type_can_be_read(self):
        shown = {
            "greeting": "Grüße, 燕",
            "site": '"perUser": 100',
            r"raw\xff": "000000f0  f0 f1 f2",
            "visitors": re.compile("with about (49|50|51) distinct"),
            "queue": "job 99",
            "user:1": re.compile(r"visits\s*7\s*expires in [45]\d min"),
            "tags": "green",
            "board": "1.5 Ada",
            "events": "kind click",
        }
        with self.page(section="keys") as page:
            for key, text in shown.items():
                page.get_by_role("link", name=key).click()
                value = page.get_by_role("region", name="Value", exact=True)
                expect(value.get_by_role("heading")).to_have_text(key)
                if isinstance(text, str):
                    text = re.compile(r"\s*".join(re.escape(arg) for arg in text.split()))
                expect(value).to_have_text(text)
            page.get_by_role("link", name="queue").click()
            page.get_by_role("button", name="End").click()
            expect(page.get_by_role("region", name="Value", exact=True)).to_contain_text("job 249")

    def test_keys_are_found_by_name_and_type(self):
        with self.page(section="keys") as page:
            keys = page.locator(".keys li")
            page.get_by_role("searchbox", name="Find keys").fill("ser:")
            expect(keys).to_have_text([re.compile("user:1")])
            page.get_by_role("searchbox", name="Find keys").fill("")
            page.get_by_role("combobox", name="Type").select_option("zset")
            expect(keys).to_have_text([re.compile("board")])

    def test_hot_and_big_keys_are_found(self):
        self.redis("SET", "giant", "x" * 300_000)
        with load(self.port, lambda n: [("INCR", "hot:key")] * 9 + [("INCR", f"cold:{n % 100}")]):
            with self.page(section="keys") as page:
                first = page.locator(".keys li").first
                page.get_by_role("button", name="Hot").click()
                page.get_by_role("button", name="Track for").click()
                expect(first).to_contain_text("hot:key")
                page.get_by_role("button", name="Big").click()
                page.get_by_role("button", name="Scan keys").click()
                expect(first).to_contain_text("giant")
                self.redis("SETRANGE", "largest", 4_000_000, "x")
                page.get_by_role("button", name="Scan again").click()
                expect(first).to_contain_text("largest")
                expect(page.locator(".keys li").filter(has_text="giant")).to_have_count(1)

    def test_key_changes_require_confirmation(self):
        self.redis("SET", "note", "old", "EX", 1000)
        with self.page(section="keys/0/=note") as page:
            value = page.get_by_role("region", name="Value", exact=True)
            page.get_by_role("button", name="Edit").click()
            page.get_by_role("textbox", name="Value").fill("new")
            page.get_by_role("button", name="Save").click()
            expect(value).to_contain_text("new")
            assert self.redis("GET", "note") == b"new" and int(self.redis("TTL", "note")) > 900
            page.get_by_role("button", name="Edit").click()
            page.get_by_role("textbox", name="Value").fill("newer")
            self.redis("SET", "note", "concurrent")
            page.get_by_role("button", name="Save").click()
            expect(page.get_by_text("changed by another client")).to_be_visible()
            page.keyboard.press("Escape")
            page.get_by_role("button", name="Delete").click()
            expect(page.get_by_role("dialog")).to_be_visible()
            page.keyboard.press("Escape")
            expect(page.get_by_role("dialog")).to_be_hidden()
            assert self.redis("GET", "note") == b"concurrent"
            page.get_by_role("button", name="Delete").click()
            page.get_by_role("dialog").get_by_role("button", name="Delete").click()
            expect(value).to_contain_text("does not exist")
            assert self.redis("GET", "note") is None

    def test_clients_can_be_disconnected(self):
        guest = Redis(self.port)
        guest("CLIENT", "SETNAME", "guest")
        with self.page(section="clients") as page:
            page.get_by_role("searchbox", name="Find clients").fill("guest")
            page.get_by_role("row", name="guest").get_by_role("button").click()
            page.get_by_role("button", name="Disconnect").click()
            expect(page.get_by_role("row", name="guest")).to_have_count(0)
        assert guest.stream.readline() == b""

    def test_slow_commands_are_listed(self):
        self.redis("DEBUG", "SLEEP", "0.05")
        with self.page(section="slow") as page:
            expect(page.get_by_role("row", name=re.compile("DEBUG SLEEP 0.05"))).to_be_visible()

    def test_search_indexes_are_listed_and_queried(self):
        with server(self.binary) as (port, address):
            redis = Redis(port)
            redis("FT.CREATE", "films", "SCHEMA", "title", "TEXT", "year", "NUMERIC")
            redis("HSET", "film:1", "title", "Blade Runner")
            redis("HSET", "film:2", "year", 1995, "title", "Heat")
            redis("HSET", "film:3", "year", "unknown")
            with self.page(address, "search") as page:
                expect(page.get_by_role("row", name=re.compile("films.*title TEXT.*film:3: Invalid"))).to_be_visible()
                left = lambda text: page.get_by_text(text, exact=True).bounding_box()["x"]
                assert left("Heat") == left("Blade Runner") != left("1995")
                name, schema = (page.get_by_text(text, exact=True).bounding_box() for text in ("films", "title TEXT, year NUMERIC"))
                assert abs(name["y"] + name["height"] / 2 - schema["y"] - schema["height"] / 2) < 3
                redis("HSET", "film:1", *(word for n in range(8) for word in (f"field{n}", n)))
                query = page.get_by_role("searchbox", name="Query")
                query.fill("blade")
                query.press("Enter")
                expect(page.get_by_role("row", name="Heat")).to_have_count(0)
                expect(page.get_by_role("row", name="Blade Runner")).to_be_visible()
                expect(page.get_by_role("cell", name="field7 7")).to_be_visible()
                query.fill("@missing:x")
                query.press("Enter")
                expect(page.get_by_text("Unknown field")).to_be_visible()

    def test_a_user_sees_what_its_rules_allow(self):
        with server(self.binary, "--requirepass", "secret") as (port, address):
            redis = Redis(port)
            redis("AUTH", "secret")
            redis("ACL", "SETUSER", "reader", "on", ">pass", "+info", "+client|no-touch", "+@read", "%R~open:*")
            redis("SET", "open:1", "one")
            redis("SET", "closed", "two")
            context = self.browser.new_context()
            assert context.request.get(address).status == 401
            context.close()
            login = {"username": "reader", "password": "pass"}
            with self.page(address, "clients", http_credentials=login) as page:
                expect(page.get_by_text("Permission denied")).to_be_visible()
                page.keyboard.press("2")
                page.get_by_role("link", name="open:1").click()
                expect(page.get_by_role("region", name="Value", exact=True)).to_contain_text("one")

    def test_a_user_without_info_can_browse_keys_and_sees_no_false_counts(self):
        with server(self.binary, "--requirepass", "secret") as (port, address):
            redis = Redis(port)
            redis("AUTH", "secret")
            redis("ACL", "SETUSER", "reader", "on", ">pass", "+@read", "-pttl", "~*")
            redis("SET", "note", "legible", "EX", 1000)
            login = {"username": "reader", "password": "pass"}
            with self.page(address, "keys", expected="403 (Forbidden)", http_credentials=login) as page:
                main = page.get_by_role("main")
                page.get_by_role("link", name="note").click()
                expect(main).to_contain_text("legible")
                expect(main).not_to_contain_text("never")
                redis("ACL", "SETUSER", "reader", "-scan")
                for section, command in zip(SECTIONS, ["INFO", "scan", "commandlog", "client", "INFO"]):
                    page.goto(f"{address}/#{section}")
                    expect(main).to_contain_text(re.compile(f"Permission denied.*{command}"))
                    expect(main).not_to_contain_text(re.compile("No matching|0 keys|No command|No data|No events|Loading"))

    def test_credentials_may_be_in_the_url(self):
        with server(self.binary, "--requirepass", "secret") as (_, address):
            with self.page(address.replace("//", "//default:secret@"), "clients", expected=address) as page:
                expect(page.get_by_role("row", name="dashboard").first).to_be_visible()

    def test_probabilistic_values_show_their_parameters_and_estimates(self):
        with server(self.binary) as (port, address):
            redis = Redis(port)
            redis("BF.RESERVE", "bloom", "0.01", 5000, "NONSCALING")
            redis("TOPK.RESERVE", "top", 3)
            redis("TOPK.ADD", "top", "tea", "tea")
            redis("TDIGEST.CREATE", "digest")
            redis("TDIGEST.ADD", "digest", 1, 2.5, 40)
            with self.page(address, "keys") as page:
                for key, expected in {"bloom": "5,000", "top": "tea (2)", "digest": "2.5"}.items():
                    page.goto(f"{address}/#keys/0/={key}")
                    value = page.get_by_role("region", name="Value", exact=True)
                    expect(value).to_contain_text(expected)

    def test_a_time_series_is_a_chart(self):
        with server(self.binary) as (port, address):
            redis = Redis(port)
            redis("TS.CREATE", "temp", "LABELS", "room", "kitchen")
            samples = [("temp", 1_700_000_000_000 + n * 600_000, n % 90 - 40.5) for n in range(1000)]
            redis("TS.MADD", *(arg for sample in samples for arg in sample))
            with self.page(address, "keys/0/=temp") as page:
                value = page.get_by_role("region", name="Value", exact=True)
                expect(value).to_contain_text(re.compile("1,000.*room.*kitchen", re.S))
                expect(value.get_by_role("img", name=re.compile("^Averages over"))).to_be_visible()
                value.get_by_text("Last hour").click()
                expect(value.get_by_role("img", name="Samples: value -31.5")).to_be_visible()
                redis("TS.ADD", "temp", 1_800_000_000_000, "NaN")
                value.get_by_role("button", name="All").click()
                expect(value.get_by_role("img", name=re.compile("^Averages.*–$"))).to_be_visible()
                value.get_by_text("Last hour").click()
                expect(value.get_by_role("img", name="Samples: value –")).to_be_visible()

    def test_large_elements_reduce_the_page_size(self):
        add_commands = {"list": ["RPUSH"], "set": ["SADD"], "zset": ["ZADD", 1], "stream": ["XADD", "*", "field"]}
        with server(self.binary) as (port, address), self.page(address, "keys") as page:
            redis = Redis(port)
            for key, (command, *args) in add_commands.items():
                for number in range(90):
                    redis(command, key, *args, f"<{key} {number} " + "x" * 400_000)
                page.goto(f"{address}/#keys/0/={key}")
                elements = page.get_by_role("region", name="Elements")
                expect(elements).to_contain_text(re.compile(rf"<{key} \d+ x"))
                expect(page.get_by_role("button", name=re.compile("Next|More|Older"))).to_be_enabled()

    def test_a_phone_shows_every_section(self):
        with self.page(viewport=PHONE, has_touch=True, is_mobile=True) as page:
            for section in LOADED:
                open_section(page, section)
                width = page.evaluate("document.documentElement.scrollWidth")
                assert width <= PHONE["width"], f"{section} is {width} wide"
            page.get_by_role("link", name="Keys", exact=True).tap()
            page.get_by_role("link", name="tags").tap()
            expect(page.get_by_role("region", name="Value", exact=True)).to_contain_text("green")
            page.get_by_role("link", name="Back").tap()
            expect(page.get_by_role("link", name="tags")).to_be_visible()

    def test_keyboard_navigation(self):
        with self.page() as page:
            expect(page.get_by_role("heading", name="Overview")).to_be_visible()
            page.keyboard.press("/")
            expect(page.get_by_role("searchbox", name="Find keys")).to_be_focused()
            page.keyboard.type("tags")
            expect(page.locator(".keys li")).to_have_count(1)
            page.keyboard.press("Tab")
            page.keyboard.press("Tab")
            page.keyboard.press("Enter")
            expect(page.get_by_role("region", name="Value", exact=True)).to_contain_text("green")
            page.get_by_role("searchbox", name="Find keys").blur()
            page.keyboard.press("1")
            chart = page.get_by_role("img", name=re.compile("^Memory"))
            # The plot is created one frame after its container.
            expect(chart.locator("canvas")).to_be_visible()
            chart.focus()
            page.keyboard.press("ArrowLeft")
            expect(page.locator(".chart time:not(.hidden)").first).to_have_text(re.compile(r"\d\d:\d\d:\d\d"))

    def test_colours_follow_the_system_and_the_switch(self):
        background = "getComputedStyle(document.documentElement).backgroundColor"
        with self.page(color_scheme="dark") as page:
            switch = page.get_by_role("button", name="Theme")
            expect(switch).to_have_text("Auto")
            dark = page.evaluate(background)
            switch.click()
            expect(switch).to_have_text("Light")
            assert page.evaluate(background) != dark
            page.reload()
            expect(switch).to_have_text("Light")

    def test_a_failover_and_a_migration_can_be_watched(self):
        with cluster(self.binary) as (port, admin):
            offset = admin - port
            first, successor = Redis(port), port + 3
            pid = re.search(rb"process_id:(\d+)", first("INFO", "server"))[1]
            with self.page(f"http://127.0.0.1:{successor + offset}", "cluster", expected="502 (Bad Gateway)") as page:
                strip = page.get_by_role("img", name="16384 slots")
                expect(strip).to_have_attribute("aria-label", re.compile(f"shard 1, 127.0.0.1:{port}, has 5461"))
                other = page.get_by_role("link", name=f"127.0.0.1:{port + 2}")
                expect(other).to_have_attribute("href", f"http://127.0.0.1:{admin + 2}/#cluster")
                subprocess.run(["kill", "-9", pid], check=True)
                expect(strip).to_have_attribute("aria-label", re.compile(f"shard 1, 127.0.0.1:{successor}, has 5461"))
                for told in ["was marked as failed", "This node was promoted to primary", "5461 slots moved from", "The cluster serves all"]:
                    expect(page.get_by_text(told).first).to_be_visible()
                redis, other = Redis(successor), Redis(port + 1)("CLUSTER", "MYID")
                redis("CLUSTER", "SETSLOT", 7, "MIGRATING", other)
                expect(page.get_by_text(f"1 slot to 127.0.0.1:{port + 1}: 7")).to_be_visible()
                redis("CLUSTER", "SETSLOT", 7, "STABLE")
                redis("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, 99, "NODE", other)
                expect(page.get_by_text(f"100 slots moved from this node to 127.0.0.1:{port + 1}")).to_be_visible()

    def run(self, only):
        names = [name for name in dir(self) if name.startswith("test_") and only in name]
        failed = 0
        for name in names:
            started = time.monotonic()
            try:
                getattr(self, name)()
                print(f"ok      {time.monotonic() - started:4.1f} s  {name[5:].replace('_', ' ')}", flush=True)
            except Exception:
                failed += 1
                print(f"FAILED  {name[5:].replace('_', ' ')}\n{traceback.format_exc()}", flush=True)
        self.stack.close()
        print(f"{len(names) - failed} passed, {failed} failed")
        return failed == 0


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", required=True, type=Path)
    parser.add_argument("--browser", default=next(filter(None, map(shutil.which, BROWSERS)), None))
    parser.add_argument("--only", default="")
    parser.add_argument("--page", type=Path)
    parser.add_argument("--screenshots", type=Path)
    options = parser.parse_args()
    if not options.browser:
        sys.exit("no Chromium found")
    with sync_playwright() as playwright:
        # The sandbox needs privileges that containers rarely have. Only the dashboard is opened.
        browser = playwright.chromium.launch(executable_path=options.browser, args=["--no-sandbox"])
        if options.screenshots:
            from screenshots import take

            take(browser, options.server.resolve(), options.page, options.screenshots)
            return
        sys.exit(0 if Tests(options.server.resolve(), browser, options.page).run(options.only) else 1)


if __name__ == "__main__":
    main()
