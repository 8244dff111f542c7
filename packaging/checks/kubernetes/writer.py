"""A client in a pod that writes through a Service, and detects lost acknowledged writes."""

from __future__ import annotations

import contextlib
import threading

from .namespace import Namespace, wait_for

KEYS = 16
# Each write creates a field of its own, so no later write can hide its loss. Its reply is the
# number of the field.
SCRIPT = """
first=0
while sleep 0.5; do
  if [ -e pause ]; then echo paused; continue; fi
  for key in {keys}; do
    echo "HINCRBY writes:$key $((first + key)) $((first + key))"
  done | timeout 3 {cli}
  first=$((first + {count}))
done
"""


class Writer(threading.Thread):
    def __init__(self, namespace: Namespace, options: str):
        """Starts to write. `options` tell redis-cli how to connect."""
        super().__init__(daemon=True)
        self.namespace, self.acknowledged, self.is_paused = namespace, [], False
        self.cli = f"redis-cli -c {options} --user writer --pass writer --no-auth-warning"
        script = SCRIPT.format(keys=" ".join(map(str, range(KEYS))), cli=self.cli, count=KEYS)
        self.process = namespace.spawn("exec", "client", "--", "sh", "-c", script)
        namespace.writers.append(self)
        self.start()

    def run(self) -> None:
        for line in map(str.strip, self.process.stdout):
            self.is_paused = line == "paused"
            if line.isdigit():
                self.acknowledged.append(int(line))

    @contextlib.contextmanager
    def paused(self):
        self.namespace.shell("kubectl exec client -- sh -c ': >pause'")
        wait_for("the writer to pause", lambda: self.is_paused)
        yield
        self.namespace.shell("kubectl exec client -- rm pause")

    def lost(self) -> set[int]:
        """Waits until every key has been written again, and returns the writes that are missing."""
        first = len(self.acknowledged)
        wait_for("a write to every key",
                 lambda: len({number % KEYS for number in self.acknowledged[first:]}) == KEYS)
        expected = set(self.acknowledged)
        commands = "".join(f"HKEYS writes:{key}\n" for key in range(KEYS))
        stored: list[int] = []

        def read() -> bool:
            lines = self.namespace.attempt(f"{self.cli} <<EOF\n{commands}EOF")[1].splitlines()
            stored[:] = [int(line) for line in lines if line.isdigit()]
            return len({number % KEYS for number in stored}) == KEYS

        wait_for("a read of every key", read)
        return expected - set(stored)

    def verify(self) -> None:
        lost = sorted(self.lost())
        assert not lost, f"{len(lost)} acknowledged writes were lost: {lost[:20]}"
