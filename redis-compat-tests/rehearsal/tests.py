"""Shows that the model rejects wrong results, and accepts only the documented exceptions."""

import time
import unittest
from contextlib import suppress

from . import Failure
from .model import DISK_FULL, Message, Model, Promises, keeps_growing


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
