"""Tests of the key lists and of the views of values, on a standalone server."""

import re

from playwright.sync_api import expect
from support import Redis, fill_extension_types, server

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
