"""Measures tiered storage beside Kvrocks and fio, with ten times more data than memory."""

import os
import random
import time
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from .. import FIO, TSUBAME, UNTIERED, BenchError, disk, generators, tools
from ..machine import CPUS
from ..server import Product, Server, running, wait_until
from ..session import SIZES, Session
from ..workloads import key_name
from .memory import SETTLE_SECONDS
from .suite import Suite

MIB = 1 << 20
MAXMEMORY_MIB = 100
VALUE_BYTES = 1024
# A value with its key and header, as it is stored on the device.
RECORD_BYTES = 1072
DEPTH = 16
SECONDS = 2
WARMUP_ROUNDS = 3
TIMEOUT_SECONDS = 600
KVROCKS_BLOBS = ("--rocksdb.enable_blob_files", "yes", "--rocksdb.min_blob_size", 512,
                 "--rocksdb.block_size", 4096)

COLD, COLD_FALLBACK, COLD_FIO = "Cold GET", "Cold GET without io_uring", "Cold GET against fio"
SET, AMPLIFICATION = "Sustained SET with AOF", "Overwrites at half full"
HOT = {"Hot GET": 0, "Hot SET": 100}
LOAD, BGSAVE, RESTART = "Loading with SET", "BGSAVE", "Restart from the RDB file"
FAST_RESTART = "Restart from the checkpoint"
KEY_RESIDENT, KEY_ALLOCATED = "Cold key, resident memory", "Cold key, `used_memory`"


def run(session: Session) -> None:
    bench = TieredBench(session)
    for cells, run_cells in (
        ((COLD, COLD_FALLBACK, COLD_FIO, SET, AMPLIFICATION), bench.run_beside_peers),
        (HOT, bench.run_hot_keys),
        ((LOAD, BGSAVE, RESTART, FAST_RESTART, KEY_RESIDENT, KEY_ALLOCATED), bench.run_memory),
    ):
        if any(map(session.wants, cells)):
            with session.reporting_failure(f"tiered: {', '.join(cells)}"):
                run_cells()


class TieredBench:
    def __init__(self, session: Session):
        self.session = session
        if session.size is SIZES["smoke"]:
            # An empty server needs a part of this memory.
            self.maxmemory, self.keys = 8 * MIB, 10_000
        else:
            self.maxmemory = session.count(MAXMEMORY_MIB) * MIB
            self.keys = 10 * self.maxmemory // VALUE_BYTES
        self.tiered = session.tsubame.with_options(
            "--maxmemory", self.maxmemory, "--tiered-storage-path", "tier",
            "--tiered-storage-size", 2 * self.keys * RECORD_BYTES)

    def run_beside_peers(self) -> None:
        wants = self.session.wants
        peers = self.kvrocks() if any(map(wants, (COLD, COLD_FALLBACK, SET))) else []
        with running([self.tiered, *peers]) as servers:
            for server in servers:
                self.fill(server)
            if wants(COLD):
                self.session.alternate(COLD, servers, self.cold_gets)
            if wants(COLD_FIO):
                self.run_beside_fio(servers[0])
            if wants(COLD_FALLBACK):
                self.run_fallback(servers[1:])
            if wants(AMPLIFICATION) or wants(SET):
                self.run_amplification(servers[0])
            if wants(SET):
                servers[0].connection.call("CONFIG", "SET", "appendonly", "yes")
                self.session.record(SET, {s.name: [self.sustained_sets(s)] for s in servers})

    def kvrocks(self) -> list[Product]:
        if not (program := self.find("Kvrocks", tools.KVROCKS)):
            return []
        # Kvrocks keeps obsolete WAL files for its replicas, by default up to 16 GB.
        plain = Product("Kvrocks", program, (
            "--dir", ".", "--workers", CPUS, "--rocksdb.wal_size_limit_mb", 256,
            "--rocksdb.block_cache_size", max(1, self.keys * VALUE_BYTES // 10 // MIB)))
        return [plain, plain.with_options(*KVROCKS_BLOBS, name="Kvrocks with blob files")]

    def find(self, name: str, package: tuple[str, str]) -> Path | None:
        results, no_peers = self.session.results, self.session.no_peers
        if program := None if no_peers else tools.find_program(*package):
            results.run["details"][name] = tools.run(program, "--version").strip()
        else:
            results.add_skipped(f"{name} ({'--no-peers' if no_peers else 'not found'})")
        return program

    def send(self, server: Server, *options, keys: int | None = None) -> tuple[int, float]:
        """Returns the number of requests and the elapsed seconds. Each call has a new seed."""
        connections = generators.CONNECTIONS
        try:
            report = generators.run_tsubame_bench(
                self.session, server, "--mode", "standalone", "--keys", keys or self.keys,
                "--value-size", VALUE_BYTES, "--connections", connections, "--tasks", connections,
                "--batch", DEPTH, "--warmup", "0s", *options, timeout=TIMEOUT_SECONDS)
        except BenchError:
            if errors := server.connection.info("INFO", "errorstats"):
                raise BenchError(f"{server.name} replied with errors: {errors}") from None
            raise
        return report["all"]["count"], report["seconds"]

    def timed(self) -> tuple:
        if self.session.size is SIZES["smoke"]:
            return "--requests", 2000
        return "--duration", f"{self.session.seconds(SECONDS) * 1000:.0f}ms"

    def fill(self, server: Server) -> None:
        self.send(server, "--sets", 100, "--distribution", "sequential", "--requests", self.keys)
        settle(server)

    def check_values(self, server: Server) -> None:
        """Fails if a read has missed. The load generator does not look at the values."""
        for number in random.sample(range(self.keys), 100):
            if len(server.connection.call("GET", key_name(number)) or b"") != VALUE_BYTES:
                raise BenchError(f"{server.name} has lost {key_name(number).decode()}")
        if info(server)["keyspace_misses"] != "0":
            raise BenchError(f"{server.name} has lost keys")

    def cold_gets(self, server: Server) -> dict[str, float]:
        with disk.dropping_page_cache(Path(server.directory.name)):
            sample = measure(server, "read_bytes",
                             lambda: self.send(server, "--sets", 0, *self.timed()))
        self.check_values(server)
        if sample["read_bytes"] < VALUE_BYTES / 2:
            raise BenchError(f"{server.name} read only {sample['read_bytes']:.0f} bytes per GET "
                             "from storage. Is TMPDIR on a disk?")
        return sample

    def run_fallback(self, peers: list[Server]) -> None:
        with running([replace(self.tiered, prepare_process=disk.forbid_io_uring)]) as [server]:
            if info(server)["tiered_read_method"] != "threads":
                raise BenchError("could not forbid io_uring")
            self.fill(server)
            self.session.alternate(COLD_FALLBACK, [server, *peers], self.cold_gets)

    def run_beside_fio(self, server: Server) -> None:
        if not (fio := self.find(FIO, tools.FIO)):
            return
        engine = "io_uring" if info(server)["tiered_read_method"] == "io_uring" else "libaio"
        file = Path(server.directory.name, "fio")

        def measure_reads(reader: Server | Product) -> dict[str, float]:
            if reader is server:
                return {"throughput": self.cold_gets(server)["throughput"]}
            return disk.random_reads(
                fio, file, self.keys * RECORD_BYTES, self.session.seconds(SECONDS), engine)

        self.session.alternate(COLD_FIO, [server, Product(FIO, fio)], measure_reads)
        file.unlink()

    def overwrite(self, server: Server, times: int = 1) -> tuple[int, float]:
        """Writes as many values as there are keys. The time includes the background work."""
        requests, seconds = self.send(server, "--sets", 100, "--requests", times * self.keys)
        started = time.monotonic()
        settle(server)
        return requests, seconds + time.monotonic() - started

    def run_amplification(self, server: Server) -> None:
        # With the initial load, this writes twice the size of the device.
        self.overwrite(server, times=3)
        before, disk_before = info(server), server.disk_bytes()["write_bytes"]
        self.overwrite(server)
        after, disk_after = info(server), server.disk_bytes()["write_bytes"]
        demoted = int(after["tiered_written_bytes"]) - int(before["tiered_written_bytes"])
        self.session.record(AMPLIFICATION, {TSUBAME: [{
            "amplification": (disk_after - disk_before) / demoted,
            "fill_percent": 100 * int(after["tiered_used_bytes"]) / int(after["tiered_size_bytes"]),
        }]})

    def sustained_sets(self, server: Server) -> dict[str, float]:
        settle(server)
        sample = measure(server, "write_bytes", lambda: self.overwrite(server))
        self.check_values(server)
        return sample

    def run_hot_keys(self) -> None:
        def send_load(server: Server, sets: int) -> tuple[int, float]:
            return self.send(server, "--sets", sets, *self.timed(), keys=self.keys // 100)

        with running([self.tiered, self.session.tsubame.with_options(name=UNTIERED)]) as servers:
            for server in servers:
                self.fill(server)
                # A value stays in memory only after its second read, and the fill leaves work for
                # defragmentation.
                for _ in range(WARMUP_ROUNDS):
                    send_load(server, 0)
            for cell in filter(self.session.wants, HOT):
                self.session.alternate(cell, servers, lambda server: generators.rates(
                    [server], lambda: send_load(server, HOT[cell])))

    def run_memory(self) -> None:
        with running([self.tiered]) as [server]:
            time.sleep(self.session.seconds(SETTLE_SECONDS))
            empty = server.resident_bytes(), int(info(server)["used_memory"])
            server.reset_peak()
            with self.recording_peak(LOAD, server):
                self.fill(server)
            server.reset_peak()
            with self.recording_peak(BGSAVE, server):
                server.connection.call("BGSAVE")
                settle(server)
            self.restart(RESTART, server)
            self.record_cold_keys(server, *empty)
            # A shutdown that saves also writes the checkpoint.
            server.connection.call("CONFIG", "SET", "maxmemory", self.maxmemory, "save", "3600 1")
            self.restart(FAST_RESTART, server)
            if int(info(server)["tiered_writes"]) > self.keys / 2:
                raise BenchError("the server has not started from its checkpoint")

    def restart(self, cell: str, server: Server) -> None:
        server.end_process()
        os.sync()
        with self.recording_peak(cell, server):
            server.restart(self.tiered)
            wait_until(lambda: info(server)["loading"] == "0", "the load", TIMEOUT_SECONDS)
        if server.connection.call("DBSIZE") != self.keys:
            raise BenchError("the restart has lost keys")
        self.check_values(server)

    @contextmanager
    def recording_peak(self, cell: str, server: Server):
        started = time.monotonic()
        yield
        self.session.record(cell, {TSUBAME: [{
            "peak_percent": 100 * server.peak_resident_bytes() / self.maxmemory,
            "seconds": time.monotonic() - started}]})

    def record_cold_keys(self, server: Server, empty_resident: int, empty_allocated: int) -> None:
        server.connection.call("CONFIG", "SET", "maxmemory", 1)
        wait_until(lambda: int(info(server)["tiered_cold_keys"]) == self.keys,
                   "all values to be demoted")
        time.sleep(self.session.seconds(SETTLE_SECONDS))
        server.connection.call("MEMORY", "PURGE")
        for cell, growth in ((KEY_RESIDENT, server.resident_bytes() - empty_resident),
                             (KEY_ALLOCATED, int(info(server)["used_memory"]) - empty_allocated)):
            self.session.record(cell, {TSUBAME: [{"item_bytes": growth / self.keys}]})


def info(server: Server) -> dict[str, str]:
    return server.connection.info("INFO", "all")


def measure(server: Server, disk_metric: str, send_load) -> dict[str, float]:
    """Measures like `generators.rates`, and adds the disk traffic per request."""
    def send_and_count() -> tuple[int, float]:
        nonlocal requests
        requests, seconds = send_load()
        return requests, seconds

    requests, before = 0, server.disk_bytes()[disk_metric]
    sample = generators.rates([server], send_and_count)
    return {**sample, disk_metric: (server.disk_bytes()[disk_metric] - before) / requests}


def settle(server: Server) -> None:
    """Waits until the server's background work has ended and its writes are on the disk."""
    def is_idle() -> bool:
        time.sleep(0.1)
        fields = info(server)
        return all(fields.get(name, "0") == "0" for name in (
            "loading", "rdb_bgsave_in_progress", "aof_rewrite_in_progress", "aof_rewrite_scheduled",
            "num_running_flushes", "num_running_compactions", "memtable_flush_pending",
            "compaction_pending"))

    if "kvrocks_version" in info(server):
        server.connection.call("FLUSHMEMTABLE")
    wait_until(is_idle, f"the background work of {server.name}", TIMEOUT_SECONDS)
    for name in "rdb_last_bgsave_status", "aof_last_bgrewrite_status", "tiered_status":
        if (status := info(server).get(name, "ok")) != "ok":
            raise BenchError(f"{server.name} reports {name}:{status}")
    os.sync()


SUITE = Suite(
    "Tiered storage",
    f"`maxmemory` is {MAXMEMORY_MIB} MiB, and the data is ten times as large: 16-byte keys with "
    "values of 1,024 random letters, which no server compresses. "
    "The device is a file that is half full. `tsubame-bench` sends "
    f"pipelines of {DEPTH} commands for uniformly random keys. Kvrocks has one worker per CPU, its "
    "WAL, and a block cache of the size of `maxmemory`; its memtables are additional memory. It "
    "runs with default storage settings, and with blob files and 4 KiB blocks. The servers' files "
    "are dropped from the page cache every 100 ms during cold reads, and the disk traffic is taken "
    "from `/proc/PID/io`. A seccomp filter forces the reads without io_uring. fio makes direct "
    f"random reads of 4 KiB at depth {disk.FIO_DEPTH}, with one thread and no network. The "
    "sustained writes are measured once, and are as many as there are keys. They include one AOF "
    "rewrite or the compactions, until that work ends. Tsubame has written its device twice before "
    "that, and Kvrocks has only been loaded. Write amplification is the bytes written to the "
    "device, divided by the bytes of the demoted records. The hot keys are 1% of the keys. Memory "
    "per cold key is measured after all values have been demoted. A virtual disk may be cached by "
    "its host, so these are not the latencies of an SSD.",
    run, uses_tsubame_bench=True)
