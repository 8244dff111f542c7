"""Rebuilds the matching keys from the entries that a client program reads.

A program reads the stream in the consumer group that has its name. It prints each entry as
    +[STREAM_ID, {FIELD: VALUE}]
and then acknowledges it. It reports errors as described in faults.py.

The libraries reconnect and repeat XREADGROUP without telling the application, so the entries of a
lost reply stay pending while later ones arrive. To keep the order, a program only ever processes
its pending entries (`0`). It reads with `>` when there are none, to wait for more.
"""

import json
from collections import Counter
from typing import NamedTuple

from faults import Observer

from . import PREFIX, Failure, require

WITH_LAST_VALUE = ("del", "expired", "evicted")
REMOVALS = (*WITH_LAST_VALUE, "rename_from", "move_from")


class Item(NamedTuple):
    type: str
    expires: int
    # A string, the fields of a hash, or a JSON document. None if the feed has omitted it.
    value: object


class Consumer(Observer):
    def __init__(self, *arguments, **options):
        self.copy: dict[str, Item] = {}
        # The value with which each key has last expired or been evicted.
        self.last_values: dict[str, object] = {}
        # Counts the entries by event and reason for an omitted value, such as "del cold".
        self.events: Counter[str] = Counter()
        self.ids: set[str] = set()
        self.position = (0, 0)
        self.duplicates = 0
        self.problems: list[str] = []
        super().__init__(*arguments, **options)

    def record(self, line: str) -> None:
        stream_id, entry = json.loads(line)
        # An entry is read again if its acknowledgement failed.
        if (position := parse_position(stream_id)) <= self.position:
            return
        try:
            if entry["id"] in self.ids:
                self.duplicates += 1
            else:
                self.ids.add(entry["id"])
                self.apply(entry)
        except (Failure, KeyError, TypeError, ValueError) as problem:
            self.problems.append(f"{self.name}: {problem!r} in {line.strip()[:400]}")
        self.position = position

    def apply(self, entry: dict[str, str]) -> None:
        event = entry["event"]
        require(event not in ("gap", "flush"), "an unexpected marker")
        key, item = entry["key"], parse_item(entry)
        require(key.startswith(PREFIX), "the key does not match")
        self.events[f"{event} {entry.get('omitted', '')}".strip()] += 1
        old = self.copy.pop(key, None)
        require(old or event not in (*REMOVALS, "hexpired"), "the key is not in the copy")
        # As in Redis, the fields of a hash can still expire after the expiry time of the key.
        is_emptied = event == "del" and item.value == {}
        if old and event not in ("expired", "evicted", "hexpired") and not is_emptied:
            require(not 0 <= old.expires < int(entry["time"]), f"no entry for the expiry of {old}")
        is_known = old and old.value is not None and item.value is not None
        if event in WITH_LAST_VALUE and is_known:
            require(item.value == old.value, f"the last value was {old.value!r:.200}")
        if event in ("hset", "hexpire", "expire", "persist") and is_known and item.type == "hash":
            require(item.value.keys() >= old.value.keys(), f"fields vanished from {old}")
        if event == "incrby" and (is_known or not old):
            require(int(item.value) == (int(old.value) if old else 0) + 1, f"the copy has {old}")
        if event in ("expired", "evicted"):
            self.last_values[key] = item.value
        if event == "hexpired":
            item = item._replace(value=without(old.value, item.value) if is_known else None)
        if event not in REMOVALS:
            self.copy[key] = item


def parse_position(stream_id: str) -> tuple[int, ...]:
    return tuple(map(int, stream_id.split("-")))


def parse_item(entry: dict[str, str]) -> Item:
    kind, value = entry.get("type"), None
    if reason := entry.get("omitted"):
        # The workload names the keys whose values are never in the feed.
        may_be_cold = reason == "cold" and entry["event"] != "expired"
        require(may_be_cold or f":{reason}:" in entry["key"], "the value must not be omitted")
    elif kind == "hash":
        value = {name[2:]: text for name, text in entry.items() if name.startswith("f:")}
    elif kind == "ReJSON-RL":
        value = json.loads(entry["value"])
    elif kind or entry["event"] not in ("rename_from", "move_from"):
        value = entry["value"]
    return Item(kind, int(entry.get("expires", -1)), value)


def without(fields: dict[str, str], expired: dict[str, str]) -> dict[str, str]:
    require(expired and expired.items() <= fields.items(), f"the copy has the fields {fields}")
    return {name: value for name, value in fields.items() if name not in expired}
