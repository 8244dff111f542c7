"""Tests of the key lists and of the views of values, on a standalone server."""

import re

from playwright.sync_api import expect
from support import Redis, fill_extension_types, server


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
