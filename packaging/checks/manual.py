"""The man page and the shell completions."""

import re
import subprocess
from pathlib import Path

from .support import require, run


def check_manual(server: Path, work: Path) -> None:
    require("mandoc")
    page = work / "tsubame.1"
    page.write_text(run(server, "man"))
    warnings = subprocess.run(["mandoc", "-Tlint", "-Wwarning", page], text=True, capture_output=True).stdout.splitlines()
    assert all("missing date" in warning for warning in warnings), warnings
    # Remove the overstrike sequences that mark bold text.
    shown = re.sub(r".\x08", "", run("mandoc", "-Tascii", page))
    assert "appendfsync everysec|always|no" in shown


def check_bash(server: Path, work: Path) -> None:
    require("bash")
    script = work / "completions"
    script.write_text(run(server, "completions", "bash"))

    def completions(*argv: str) -> list[str]:
        shell_code = 'source "$0"; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1)); _tsubame; echo "${COMPREPLY[*]}"'
        return run("bash", "-c", shell_code, script, "tsubame", *argv).split()

    assert completions("--appendf") == ["--appendfilename", "--appendfsync"]
    assert completions("x.conf", "--appendfsync", "e") == ["everysec"]
    assert completions("check-a") == ["check-aof"]


def check_fish(server: Path, work: Path) -> None:
    require("fish")
    script = work / "completions.fish"
    script.write_text(run(server, "completions", "fish"))
    completions = run("fish", "-c", f"source {script}; complete -C 'tsubame --appendfs'; complete -C 'tsubame --appendfsync e'")
    assert completions.startswith("--appendfsync\t") and "\neverysec\t" in completions, completions


def check_zsh(server: Path, work: Path) -> None:
    require("zsh")
    (work / "functions").mkdir()
    (work / "functions/_tsubame").write_text(run(server, "completions", "zsh"))
    # Completion needs a terminal, so run a second zsh on a pseudo-terminal.
    shell_code = f"""
        zmodload zsh/zpty
        zpty shell 'TERM=dumb HOME={work} zsh -f -i'
        zpty -w shell 'tsubame() {{ echo ar""gs: $*; }}'
        zpty -w shell 'PROMPT=; fpath=({work}/functions $fpath); autoload compinit; compinit -u -D; echo rea""dy'
        while zpty -r shell line; do [[ $line == *ready* ]] && break; done
        zpty -w shell $'tsubame --appendfs\\tev\\t'
        while zpty -r shell line; do [[ $line == *args:* ]] && break; done
        print -r -- "$line"
        zpty -d shell
    """
    shown = run("zsh", "-f", "-c", shell_code)
    assert "args: --appendfsync everysec" in shown, repr(shown)
