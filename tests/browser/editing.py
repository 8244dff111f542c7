"""Tests of creating and editing keys, and of the console, on a standalone server."""

import re

from playwright.sync_api import expect
from support import Redis, create_key, run_line, server, submit


def row_button(page, row, name):
    return page.get_by_role("region", name="Elements").get_by_role("row", name=row).get_by_role("button", name=name)


class EditingTests:
    def test_json_document_is_a_tree(self):
        with server(self.binary) as (port, address), self.page(address, "keys") as page:
            document = '{"id":18446744073709551615,"a \\"b":{"list":%s}}' % list(range(1000, 1060))
            Redis(port)("JSON.SET", "doc", "$", document)
            page.goto(f"{address}/#keys/0/=doc")
            tree = page.get_by_role("region", name="Document")
            expect(tree).to_contain_text("18446744073709551615")
            tree.get_by_text('a "b').click()
            tree.get_by_text("60 elements").click()
            expect(tree).to_contain_text("1049")
            expect(tree).not_to_contain_text("1059")
            tree.get_by_role("button", name="More").click()
            expect(tree).to_contain_text("1059")

    def test_json_documents_are_edited_without_loss(self):
        with server(self.binary) as (port, address), self.page(address, "keys") as page:
            redis = Redis(port)
            numbers = "[18446744073709551615,-9007199254740993,0.30000000000000004,1.0,5e-324]"
            document = '{"n":%s,"a \\"b":"燕\\n  \u2028","7":[1,2]}' % numbers
            create_key(page, "JSON", "doc", JSON=document, Seconds="1000")
            tree = page.get_by_role("region", name="Document")

            def open_dialog(name):
                tree.get_by_role("button", name=name, exact=True).click()
                expect(page.get_by_role("dialog")).to_be_visible()

            open_dialog("Edit $")
            edited = page.get_by_role("textbox", name="JSON").input_value().replace("0.3", "-0.3")
            submit(page, "Save", error="Invalid JSON", JSON='{"n": 1,}')
            submit(page, "Save", error="does not fit into 64 bits", JSON=f"[{2**64}]")
            submit(page, "Save", JSON=edited)
            assert redis("JSON.GET", "doc").decode() == document.replace("0.3", "-0.3")
            assert int(redis("TTL", "doc")) > 900

            # A change to another part of the document is neither a conflict nor overwritten.
            open_dialog(r'Edit $["a \"b"]')
            redis("JSON.SET", "doc", "$.n", 1)
            submit(page, "Save", JSON=f'"{2**64}"')
            expect(tree).to_contain_text(str(2**64))
            open_dialog('Edit $["n"]')
            redis("JSON.SET", "doc", "$.n", 2)
            submit(page, "Save", error="changed by another client", JSON="3")
            page.keyboard.press("Escape")

            tree.get_by_text("2 elements").click()
            open_dialog('Remove $["7"][0]')
            redis("JSON.ARRINSERT", "doc", '$["7"]', 0, 0)
            submit(page, "Remove", error="changed by another client")
            page.keyboard.press("Escape")
            open_dialog('Remove $["7"][2]')
            submit(page, "Remove")
            assert redis("JSON.GET", "doc") == b'{"n":2,"a \\"b":"%d","7":[0,1]}' % 2**64

            open_dialog("Edit $")
            redis("DEL", "doc")
            submit(page, "Save", error="no longer exists", JSON="{}")
            assert redis("EXISTS", "doc") == b"0"
            redis("JSON.SET", "doc", "$", '["%s"]' % ("x" * 300_000))
            page.keyboard.press("Escape")
            expect(tree).to_contain_text("xxx")
            tree.get_by_role("button", name="Edit $", exact=True).click()
            expect(page.get_by_text("cannot be changed here")).to_be_visible()

    def test_vector_set_is_listed_in_pages(self):
        with server(self.binary) as (port, address), self.page(address, "keys") as page:
            redis = Redis(port)
            for n in range(1000, 1102):
                redis("VADD", "v", "VALUES", 2, 1, n, b"\xff%d" % n, "SETATTR", '{"n":%d}' % n)
            page.goto(f"{address}/#keys/0/=v")
            expect(page.get_by_role("region", name="Settings")).to_contain_text("int8")
            elements = page.get_by_role("region", name="Elements")
            expect(elements).to_contain_text('{"n":1099}')
            page.get_by_role("button", name="Next").click()
            expect(elements).to_contain_text('{"n":1101}')
            expect(elements).not_to_contain_text("1099")

    def test_array_is_listed_in_pages_with_exact_indexes(self):
        with server(self.binary) as (port, address), self.page(address, "keys") as page:
            redis = Redis(port)
            redis("ARSET", "a", 7, *(f"item{n}" for n in range(100)))
            redis("ARMSET", "a", 2**53 + 1, "odd", 2**64 - 2, "last")
            page.goto(f"{address}/#keys/0/=a")
            elements = page.get_by_role("region", name="Elements")
            expect(elements).to_contain_text("item99")
            page.get_by_role("button", name="Next").click()
            expect(elements).to_contain_text(str(2**53 + 1))
            expect(elements).to_contain_text(str(2**64 - 2))
            expect(elements).not_to_contain_text("item99")

    def test_edits_keep_bytes_and_expiry(self):
        with server(self.binary) as (port, address), self.page(address, "keys") as page:
            redis = Redis(port)
            values = {"binary": bytes(range(256)) * 40, "crlf": b"a\r\nb\\x41", "text": "\ufeff\n燕\\n ".encode() * 2000}
            for key, value in values.items():
                redis("SET", key, value, "EX", 1000)
                page.goto(f"{address}/#keys/0/={key}")
                expect(page.get_by_role("heading", name=key)).to_be_visible()
                page.get_by_role("button", name="Edit").click()
                page.get_by_role("textbox", name="Value").press("Control+End")
                page.keyboard.type("!")
                submit(page, "Save")
                assert redis("GET", key) == value + b"!" and int(redis("TTL", key)) > 900, key

            redis("SETRANGE", "text", 300_000, "x")
            page.get_by_role("button", name="Edit").click()
            expect(page.get_by_text("cannot be edited here")).to_be_visible()

            # The row shows only the start of this value.
            redis("HSET", "hash", b"f\xff", "x" * 1000)
            redis("HEXPIRE", "hash", 1000, "FIELDS", 1, b"f\xff")
            page.goto(f"{address}/#keys/0/=hash")
            row_button(page, r"f\xff", "Edit").click()
            page.get_by_role("checkbox", name="Value with escapes").check()
            page.get_by_role("textbox", name="Value").press("Control+End")
            page.keyboard.type(r"\x8")
            submit(page, "Save", error="Invalid escape")
            page.get_by_role("textbox", name="Value").press("0")
            submit(page, "Save")
            assert redis("HGET", "hash", b"f\xff") == b"x" * 1000 + b"\x80"
            assert int(redis("HTTL", "hash", "FIELDS", 1, b"f\xff")[0]) > 900

            redis("SADD", "set", "only")
            page.goto(f"{address}/#keys/0/=set")
            expect(page.get_by_role("heading", name="set")).to_be_visible()
            page.get_by_role("button", name="Expiry").click()
            submit(page, "Set", Seconds="1000")
            row_button(page, "only", "Edit").click()
            page.get_by_role("textbox", name="Member").fill("other")
            page.keyboard.press("Enter")
            expect(page.locator("dialog")).to_have_count(0)
            assert redis("SMEMBERS", "set") == [b"other"] and int(redis("TTL", "set")) > 900
            page.get_by_role("button", name="Expiry").click()
            submit(page, "Set", Seconds="")
            assert redis("TTL", "set") == b"-1"

    def test_edits_do_not_overwrite_what_the_user_has_not_seen(self):
        with server(self.binary) as (port, address), self.page(address, "keys") as page:
            redis = Redis(port)
            redis("RPUSH", "list", "same", "middle", "same")
            for kind, inputs in [("string", {"Value": "x"}), ("list", {"Value": "x"})]:
                create_key(page, kind, "list", error="already exists", Seconds="5", **inputs)
                page.keyboard.press("Escape")
            assert redis("LLEN", "list") == b"3" and redis("TTL", "list") == b"-1"

            page.goto(f"{address}/#keys/0/=list")
            row_button(page, "2 same", "Remove").click()
            submit(page, "Remove")
            assert redis("LRANGE", "list", 0, -1) == [b"same", b"middle"]
            row_button(page, "1 middle", "Edit").click()
            redis("LPUSH", "list", "first")
            submit(page, "Save", error="changed by another client", Value="edited")
            page.keyboard.press("Escape")
            row_button(page, "2 middle", "Edit").click()
            submit(page, "Save", Value="edited")
            assert redis("LRANGE", "list", 0, -1) == [b"first", b"same", b"edited"]
            page.get_by_role("button", name="Add element").click()
            redis("DEL", "list")
            submit(page, "Add", error="no longer exists", Value="x")
            assert redis("EXISTS", "list") == b"0"
            page.keyboard.press("Escape")

            redis("HSET", "hash", "name", "Ada")
            page.goto(f"{address}/#keys/0/=hash")
            page.get_by_role("button", name="Add field").click()
            submit(page, "Add", error="already exists", Field="name", Value="x")
            page.keyboard.press("Escape")
            row_button(page, "name", "Edit").click()
            redis("HSET", "hash", "name", "Grace")
            submit(page, "Save", error="changed by another client", Value="x")
            assert redis("HGET", "hash", "name") == b"Grace"
            page.keyboard.press("Escape")

            redis("ZADD", "zset", 1, "Ada", "inf", "Grace")
            page.goto(f"{address}/#keys/0/=zset")
            for member in ["Ada", "Grace"]:
                row_button(page, member, "Edit").click()
                submit(page, "Save", Score="0.1")
                assert redis("ZSCORE", "zset", member) == b"0.1"

            # If SELECT is refused, the command must not run in database 0.
            redis("COPY", "hash", "hash", "DB", 1)
            page.goto(f"{address}/#keys/1/=hash")
            expect(page.get_by_role("heading", name="hash")).to_be_visible()
            page.get_by_role("button", name="Delete").click()
            redis("ACL", "SETUSER", "default", "-select")
            submit(page, "Delete", error="Permission denied")
            assert redis("EXISTS", "hash") == b"1"

    def test_the_console_gives_hints_and_runs_commands(self):
        with server(self.binary) as (port, address), self.page(address, "console") as page:
            redis = Redis(port)
            prompt, hints = page.get_by_role("textbox", name="Command"), page.get_by_role("note", name="Hints")
            prompt.fill("hgeta")
            expect(hints).to_contain_text("HGETALL")
            prompt.press("Tab")
            expect(prompt).to_have_value("HGETALL ")
            prompt.fill("config get x")
            expect(hints).to_contain_text("CONFIG GET parameter [parameter ...]")
            prompt.fill("set a")
            expect(hints).to_contain_text(re.compile(r"SET key value \[NX \| XX .*\[EX seconds \| .*Sets a key"))

            expect(run_line(page, r"""rpush 'a list' "\xff\n\"" 燕 "" """)).to_contain_text("3")
            assert redis("LRANGE", "a list", 0, -1) == [b'\xff\n"', "燕".encode(), b""]
            expect(run_line(page, 'lrange "a list" 0 -1')).to_contain_text(r'1) "\xff\n\"" 2) "燕" 3) ""')
            prompt.press("ArrowUp")
            expect(prompt).to_have_value('lrange "a list" 0 -1')
            expect(run_line(page, 'del "a list')).to_contain_text("Unbalanced quotes")
            expect(run_line(page, "multi")).to_contain_text("MULTI is not available")
            run_line(page, "select 2")
            expect(run_line(page, "dbsize").locator("pre")).to_have_text("0")

    def test_the_console_asks_before_a_destructive_command(self):
        with server(self.binary) as (port, address), self.page(address, "console") as page:
            redis, prompt = Redis(port), page.get_by_role("textbox", name="Command")
            run_line(page, "set flushall kept")
            for line in ["flushall", r' "\x46lushDB" async', "shutdown nosave", "function  flush", "ft.dropindex films dd"]:
                prompt.fill(line)
                prompt.press("Enter")
                # A second Enter must not confirm.
                expect(page.get_by_role("button", name="Cancel")).to_be_focused()
                page.keyboard.press("Enter")
                expect(page.locator("dialog")).to_have_count(0)
            assert redis("GET", "flushall") == b"kept"
            prompt.fill("flushall")
            prompt.press("Enter")
            submit(page, "Run")
            expect(page.get_by_role("log").locator("pre")).to_have_text(["OK", "OK"])
            expect(prompt).to_be_focused()
            assert redis("GET", "flushall") is None

    def test_the_console_has_the_focus(self):
        with self.page(section="slow") as page:
            prompt = page.get_by_role("textbox", name="Command")
            outputs = page.get_by_role("log").locator("pre")
            page.get_by_role("link", name="Console").click()
            expect(prompt).to_be_focused()
            page.keyboard.type("echo 1\n")
            expect(outputs).to_have_text(['"1"'])
            page.keyboard.type("echo 2")
            page.get_by_role("button", name="Run").click()
            expect(outputs).to_have_text(['"1"', '"2"'])
            expect(prompt).to_be_focused()
            page.keyboard.press("Escape")
            page.keyboard.press("2")
            expect(page.get_by_role("heading", level=1)).to_have_text("Keys")
