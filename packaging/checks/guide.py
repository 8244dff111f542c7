"""Runs a guide one section at a time. The format is that of tests/it/docs/guides.rs."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

from .support import wait_for

# A line, with its continuation lines or its here-document.
COMMAND = re.compile(r"^.*<<'?EOF'?\n(?:.*\n)*?EOF$|^(?:.*\\\n)*.+$", re.M)


class Guide:
    def __init__(self, file: Path, work: Path, prelude: str, timeout_seconds: int = 180):
        self.work, self.prelude, self.timeout_seconds = work, prelude, timeout_seconds
        # The commands of the sections that have not run yet.
        self.sections: dict[str, list[str]] = {}
        for section in re.split(r"^##+ ", file.read_text(), flags=re.M):
            blocks = re.findall(r"^```sh\n(.*?)^```|^<!-- test: ([^\n]*) -->", section, re.M | re.S)
            if commands := [command for block, hidden in blocks for command in COMMAND.findall(block or hidden)]:
                self.sections[section.splitlines()[0]] = commands
        (work / "exported").touch()

    def run(self, title: str) -> None:
        for line in self.sections.pop(title):
            command, _, awaited = line.partition("# soon: ")
            if awaited:
                wait_for(line, lambda: awaited in self.attempt(command)[1], self.timeout_seconds, interval=1)
                continue
            command, _, expected = line.partition("# => ")
            status, output = self.attempt(command)
            assert expected in output if expected else status == 0, f"{line}\nexit code {status}\n{output[-3000:]}"

    def shell(self, command: str) -> str:
        """Runs a command that must succeed, with the variables that the guide has exported."""
        status, output = self.attempt(command)
        assert status == 0, f"{command}\nexit code {status}\n{output[-3000:]}"
        return output

    def attempt(self, command: str) -> tuple[int, str]:
        script = f"{self.prelude}\nsource exported\nset -eo pipefail\n{command}\nexport -p >exported"
        done = subprocess.run(["bash", "-c", script], cwd=self.work, text=True, stdin=subprocess.DEVNULL,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=self.timeout_seconds)
        return done.returncode, done.stdout
