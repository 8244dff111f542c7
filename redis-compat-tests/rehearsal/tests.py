"""Shows that the model rejects wrong results, and accepts only the documented exceptions."""

import time
import unittest
from contextlib import suppress

from . import Failure, logs
from .model import DISK_FULL, FeedCopy, Message, Model, Promises, keeps_growing


class ModelTests(unittest.TestCase):
    def setUp(self):
        self.promises = Promises()
        self.model = Model(self.promises)
        self.write("old")

    def write(self, value, **options):
        with self.model.write("key", value, **options):
            pass

    def check(self, *expected):
        accepted = []
        for value in "old", "new", None:
            with suppress(Failure):
                self.model.check("key", lambda _: value)
                accepted.append(value)
        self.assertEqual(accepted, list(expected))

    def test_an_acknowledged_write_must_survive(self):
        self.write("new", ttl=3600)
        self.check("new")

    def test_an_expired_key_must_be_missing(self):
        self.write("new", ttl=-1)
        self.check(None)

    def test_a_ttl_must_match_the_last_write(self):
        start = time.time()
        self.write("new", ttl=3600)
        self.model.check_ttl("key", 3600, start)
        for ttl in -2, -1, 3000, 4000:
            self.assertRaises(Failure, self.model.check_ttl, "key", ttl, start)

    def test_a_failed_write_has_either_result(self):
        with suppress(OSError), self.model.write("key", "new"):
            raise OSError
        self.check("old", "new")

    def test_only_an_unreplicated_write_can_be_lost(self):
        with self.promises.unreplicated.open():
            self.write("new")
        self.check("old", "new")

    def test_a_task_explains_only_its_errors_while_it_lasts(self):
        with self.promises.allow(DISK_FULL):
            start = time.time()
        self.assertTrue(self.promises.explains("MISCONF", start))
        self.assertFalse(self.promises.explains("OOM", start))
        self.assertFalse(self.promises.explains("MISCONF", time.time() + 1))

    def test_a_duplicate_needs_a_retry(self):
        message = Message("text")
        message.encode()
        message.receive()
        self.assertRaises(Failure, message.receive)

    def test_a_leak_differs_from_a_step_and_from_peaks(self):
        self.assertTrue(keeps_growing([1, 2, 3, 4, 5, 6], 1))
        self.assertFalse(keeps_growing([1, 1, 9, 9, 9, 9], 1))
        self.assertFalse(keeps_growing([1, 3, 1, 6, 1, 9], 1))


class LogTests(unittest.TestCase):
    def accepts(self, message: str, patterns: tuple[str, ...] = ()) -> bool:
        return not logs.unexpected([f"7:M 02 Jan 2027 16:03:26.967 {message}"], patterns)

    def test_a_warning_needs_a_task_that_expects_its_cause(self):
        lost = "Connection with replica 127.0.0.1:7000 lost"
        self.assertTrue(self.accepts(f"* {lost}"))
        self.assertFalse(self.accepts(f"# {lost}: Broken pipe"))
        self.assertTrue(self.accepts(f"# {lost}: Broken pipe", logs.MEMBER_DOWN))
        self.assertFalse(self.accepts(f"# {lost}: invalid multibulk length", logs.MEMBER_DOWN))

    def test_no_task_can_expect_a_protocol_error(self):
        self.assertFalse(self.accepts("# Protocol error on the link with a replica", (".*",)))


class FeedCopyTests(unittest.TestCase):
    def setUp(self):
        self.promises = Promises()
        self.copy = FeedCopy(self.promises, is_cluster=False)

    def write(self) -> dict[str, str]:
        """Returns the entry for a new value of a key that expires at once."""
        with self.copy.write("key", "text") as value:
            value.encode()
        now = str(int(time.time() * 1000))
        return {"id": value, "time": now, "event": "set", "key": "key", "type": "string",
                "expires": now, "value": value}

    def apply_write(self) -> dict[str, str]:
        """Returns the entry for the expiry of the new value."""
        self.copy.apply(b"1-0", fields := self.write())
        return fields | {"id": "expiry", "event": "expired"}

    def test_only_a_cluster_repeats_an_id(self):
        self.copy.apply(b"1-0", fields := self.write())
        self.copy.apply(b"1-0", fields)
        self.assertRaises(Failure, self.copy.apply, b"2-0", fields)
        self.copy.is_cluster = True
        self.copy.apply(b"2-0", fields)
        self.assertRaises(Failure, self.copy.apply, b"3-0", fields | {"id": "other"})

    def test_every_write_must_arrive_in_order(self):
        old, new = self.write(), self.write()
        self.copy.apply(b"1-0", new)
        self.assertEqual(self.copy.awaited, {old["value"]})
        self.assertRaises(Failure, self.copy.apply, b"2-0", old)

    def test_an_expiry_must_have_the_last_value(self):
        self.assertRaises(Failure, self.copy.apply, b"2-0", self.apply_write() | {"value": "old"})

    def test_a_key_expires_once(self):
        self.copy.apply(b"2-0", expiry := self.apply_write())
        self.assertRaises(Failure, self.copy.apply, b"3-0", expiry | {"id": "other"})

    def test_only_a_restore_can_hide_an_expiry(self):
        self.apply_write()
        self.assertFalse(self.copy.agrees("key", None))
        with self.promises.uncaptured.open():
            self.assertTrue(self.copy.agrees("key", None))

    def test_an_unreplicated_write_is_doubtful_until_the_next_one_arrives(self):
        with self.promises.unreplicated.open():
            self.apply_write()
        self.assertTrue(self.copy.agrees("key", None))
        self.promises.unreplicated.last_end -= 1
        self.apply_write()
        self.assertFalse(self.copy.agrees("key", None))
