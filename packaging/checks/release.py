"""The GitHub workflows, and the steps of a release that can run locally."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import tomllib
from pathlib import Path

from .support import HERE, IN_NAMESPACES, Client, Skipped, assert_notices, require, run, wait_for

ROOT = HERE.parent
PACKAGE, RELEASE = ROOT / "scripts/package", ROOT / "scripts/release"
VERSION = re.search(r'^version = "(.*)"', (ROOT / "Cargo.toml").read_text(), re.M)[1]
# The archive may need only the C library and the runtime of the compiler.
SYSTEM_LIBRARY = re.compile(r"(ld-linux.*|libc|libm|libgcc_s)\.so\.\d+")


def check_workflows(_: Path, __: Path) -> None:
    # actionlint checks the `run` steps only if it finds ShellCheck.
    require("actionlint", "shellcheck")
    run("actionlint", *(ROOT / ".github/workflows").glob("*.yml"), cwd=ROOT)
    run("shellcheck", PACKAGE, RELEASE, *(HERE / "image").iterdir())


def check_tag(_: Path, work: Path) -> None:
    """Runs `scripts/release check` and `notes` in a copy that is prepared for a release."""
    chart = "packaging/helm/tsubame/Chart.yaml"
    for name in ("scripts/release", "Cargo.toml", "Cargo.lock", chart):
        (work / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, work / name)
    script = work / "scripts/release"
    fixtures = work / "tests/data/formats" / VERSION.rsplit(".", 1)[0]
    fixtures.mkdir(parents=True)
    (work / "CHANGELOG.md").write_text(f"# Log\n## {VERSION} - 2030-01-31\nnew\n## 0.0.1\nold\n")
    run(script, "check", f"v{VERSION}")
    assert run(script, "notes") == "new\n"

    fixtures.rmdir()
    (work / "CHANGELOG.md").write_text("## Unreleased\n")
    for name in ("Cargo.lock", chart):
        (work / name).write_text((work / name).read_text().replace(VERSION, "0.0.1"))
    done = subprocess.run([script, "check", "v0.0.1"], text=True, capture_output=True)
    for cause in ("Cargo.toml", "Cargo.lock", ": version", "appVersion", "CHANGELOG.md", "formats"):
        assert done.returncode == 1 and cause in done.stderr, f"{cause}: {done.stderr}"


def check_profile(_: Path, __: Path) -> None:
    """The packages inherit the overrides of `release`, so `dist` must undo each of them."""
    profiles = tomllib.loads((ROOT / "Cargo.toml").read_text())["profile"]
    full = {"opt-level": 3, "codegen-units": 1}
    for name, settings in profiles["release"]["package"].items():
        effective = settings | profiles["dist"]["package"].get(name, {})
        assert effective.items() <= full.items(), f"dist builds {name} with {effective}"


def check_archive(server: Path, work: Path) -> None:
    """Installs the archive into an empty root that has only its libraries, and starts it there."""
    require("sha256sum")
    out, root = work / "packages", work / "root"
    environment = os.environ | {"TSUBAME_BINARY": str(server), "TSUBAME_GZIP_LEVEL": "1"}
    archive = Path(run(PACKAGE, "archive", out, env=environment).strip())
    run(PACKAGE, "checksums", out)
    assert run("sha256sum", "--check", "SHA256SUMS", cwd=out) == f"{archive.name}: OK\n"
    # Releases are built on Debian 12. On another system, the binary may need the glibc of that system.
    glibc = os.confstr("CS_GNU_LIBC_VERSION").split()[1]
    run(RELEASE, "test", archive, env=os.environ | ({} if glibc == "2.36" else {"TSUBAME_GLIBC": glibc}))

    prefix = root / "usr/local"
    prefix.mkdir(parents=True)
    run("tar", "-xzf", archive, "-C", prefix, "--strip-components=1")
    for name in ("doc/tsubame/LICENSE", "man/man1/tsubame.1", "zsh/site-functions/_tsubame"):
        assert (prefix / "share" / name).stat().st_size > 0, name
    assert_notices((prefix / "share/doc/tsubame/THIRD-PARTY-NOTICES").read_text())
    for library in map(Path, re.findall(r"/\S+", run("ldd", prefix / "bin/tsubame"))):
        assert SYSTEM_LIBRARY.fullmatch(library.name), f"the server needs {library}"
        (root / library.parent.relative_to("/")).mkdir(parents=True, exist_ok=True)
        shutil.copy(library, root / library.relative_to("/"))
    if not IN_NAMESPACES:
        raise Skipped("the archive was not started in an empty root: namespaces are unavailable")
    inside = ["chroot", root, "/usr/local/bin/tsubame"]

    def is_ready() -> bool:
        return subprocess.run([*inside, "ping"], capture_output=True).returncode == 0

    for count in ("1", "2"):
        process = subprocess.Popen(inside, stdout=subprocess.DEVNULL)
        try:
            wait_for("the server", is_ready)
            assert Client("127.0.0.1").call("INCR", "starts") == count
        finally:
            process.terminate()
        assert process.wait(60) == 0


def check_chart_package(_: Path, work: Path) -> None:
    require("helm")
    image = "registry.example/tsubame"
    chart = run(PACKAGE, "chart", work, env=os.environ | {"TSUBAME_IMAGE": image}).strip()
    assert f"{image}:{VERSION}" in run("helm", "template", chart, "--set=auth.existingSecret=credentials")


def check_crate_files(_: Path, __: Path) -> None:
    """The crate has every file that its code includes. Only a release compiles the package."""
    require("cargo")
    command = "cargo package --list --locked --offline --allow-dirty --package tsubame-client"
    files, client = set(run(*command.split(), cwd=ROOT).split()), ROOT / "client"
    needed = {"LICENSE", "README.md"}
    for source in (client / "src").rglob("*.rs"):
        included = re.findall(r'include_str!\("(.*?)"\)', source.read_text())
        paths = [source, *((source.parent / name).resolve() for name in included)]
        needed |= {str(path.relative_to(client)) for path in paths}
    assert needed <= files, f"the crate lacks {needed - files}"
