"""Builds, installs or finds the servers and the load generators."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from . import ROOT, BenchError, deadline

USER_CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
CACHE = Path(os.environ.get("TSUBAME_TEST_CACHE") or USER_CACHE / "tsubame-tests") / "bench"
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")

# The conda-forge package and version of each peer. Both are built with jemalloc.
PEERS = {"Valkey": ("valkey-server", "9.1.0"), "Redis": ("redis-server", "8.8.0")}
# Only the suite `tiered` uses these.
KVROCKS, FIO = ("kvrocks", "2.14.0"), ("fio", "3.41")
# Only the suite `strong` uses this.
ETCD = ("etcd", "3.4.16")


def run(*command, cwd: Path | None = None, timeout: int = 900) -> str:
    """Runs a program and returns its standard output."""
    name = Path(command[0]).name
    try:
        done = subprocess.run([str(arg) for arg in command], cwd=cwd, text=True,
                              timeout=deadline.limit(timeout), stdin=subprocess.DEVNULL,
                              capture_output=True)
    except subprocess.TimeoutExpired:
        raise BenchError(f"{name} did not finish in {timeout} s") from None
    if done.returncode != 0:
        raise BenchError(f"{name} failed: {(done.stderr or done.stdout)[-500:].strip()}")
    return done.stdout


def build(package: str) -> Path:
    """Builds one package at a time, so that it gets only its own features of shared crates."""
    command = ["cargo", "build", "--release", "--locked", "--package", package]
    if subprocess.run(command, cwd=ROOT).returncode != 0:
        raise BenchError(f"could not build {package}")
    return TARGET / "release" / package


def find_peer(name: str) -> Path | None:
    program = find_program(*PEERS[name])
    # Valkey's packages also install it under the name redis-server.
    return program if program and version_of(program).startswith(name) else None


def find_program(package: str, version: str) -> Path | None:
    """Installs a conda-forge package, or searches PATH. Returns the program of the same name."""
    prefix = CACHE / f"{package}-{version}"
    program = prefix / "bin" / package
    if not program.exists() and shutil.which("micromamba"):
        print(f"Installing {package} {version} into {prefix}", flush=True)
        try:
            run("micromamba", "create", "--yes", "--quiet", "--prefix", prefix,
                "--channel", "conda-forge", f"{package}={version}")
        except BenchError as error:
            print(f"Could not install {package}: {error}")
    return program if program.exists() else on_path(package)


def find_redis_benchmark(redis: Path | None) -> Path | None:
    if redis and (program := redis.with_name("redis-benchmark")).exists():
        return program
    return on_path("redis-benchmark") or on_path("valkey-benchmark")


def install_bullmq() -> Path:
    """Installs the BullMQ version of the compatibility tests. Returns the project's directory."""
    source, directory = ROOT / "redis-compat-tests/clients/bullmq", CACHE / "bullmq"
    lock, stamp = (source / "package-lock.json").read_text(), directory / "installed-lock.json"
    if not stamp.exists() or stamp.read_text() != lock:
        directory.mkdir(parents=True, exist_ok=True)
        for name in "package.json", "package-lock.json":
            shutil.copy(source / name, directory)
        run("npm", "ci", "--silent", cwd=directory)
        stamp.write_text(lock)
    return directory


def download_wheel(package: str, version: str) -> Path:
    """Returns the archive of a Python package, which is downloaded from PyPI once."""
    directory, pattern = CACHE / "wheels", f"{package}-{version}-*.whl"
    if not any(directory.glob(pattern)):
        print(f"Downloading {package} {version} into {directory}", flush=True)
        try:
            run(sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", "--only-binary",
                ":all:", "--retries", 1, "--dest", directory, f"{package}=={version}")
        except BenchError as error:
            print(error)
            raise BenchError(f"pip could not download {package} {version}") from None
    return next(directory.glob(pattern))


def on_path(name: str) -> Path | None:
    return Path(found).absolute() if (found := shutil.which(name)) else None


def version_of(server: Path) -> str:
    """Returns the name, version and allocator of a server."""
    text = run(server, "--version")
    fields = dict(re.findall(r"(\w+)=(\S+)", text))
    version = fields.get("tsubame") or re.search(r"\d+\.\d+\.\d+|$", text)[0]
    allocator = f" ({fields['malloc']})" if "malloc" in fields else ""
    return f"{text.split()[0].capitalize()} {version}{allocator}"


def commit() -> str:
    try:
        return run("git", "describe", "--always", "--dirty", cwd=ROOT).strip()
    except (BenchError, OSError):
        return "unknown"
