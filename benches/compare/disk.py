"""Controls how servers reach the disk, and measures the disk itself with fio."""

import ctypes
import errno
import json
import os
import struct
import threading
from contextlib import contextmanager, suppress
from pathlib import Path

from . import tools

DROP_INTERVAL_SECONDS = 0.1
FIO_DEPTH = 64


def forbid_io_uring() -> None:
    """Makes io_uring_setup(2) fail in this process, as the seccomp profile of a container does."""
    io_uring_setup, set_no_new_privs, set_seccomp, mode_filter = 425, 38, 22, 2
    instructions = [
        (0x20, 0, 0, 0),  # Load the number of the system call.
        (0x15, 0, 1, io_uring_setup),  # Skip one instruction if it differs.
        (0x06, 0, 0, 0x0005_0000 | errno.EPERM),  # SECCOMP_RET_ERRNO
        (0x06, 0, 0, 0x7FFF_0000),  # SECCOMP_RET_ALLOW
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *i) for i in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    # The caller checks the effect, in the read method that the server reports.
    prctl, long = ctypes.CDLL(None).prctl, ctypes.c_ulong
    prctl(set_no_new_privs, long(1), long(0), long(0), long(0))
    prctl(set_seccomp, long(mode_filter), program)


@contextmanager
def dropping_page_cache(directory: Path):
    """Removes the files below `directory` from the page cache, at the start and periodically."""
    def drop_periodically() -> None:
        while not done.wait(DROP_INTERVAL_SECONDS):
            drop_page_cache(directory)

    drop_page_cache(directory)
    done, thread = threading.Event(), threading.Thread(target=drop_periodically)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def drop_page_cache(directory: Path) -> None:
    for path in directory.rglob("*"):
        # A compaction can delete a file at any time.
        with suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def random_reads(fio: Path, file: Path, size: int, seconds: float, engine: str) -> dict[str, float]:
    """Measures direct reads of 4 KiB. The first call writes the file."""
    output = tools.run(
        fio, "--name=reads", f"--filename={file}", f"--size={size}", "--rw=randread", "--bs=4k",
        "--direct=1", f"--ioengine={engine}", f"--iodepth={FIO_DEPTH}", "--iodepth_batch_submit=16",
        "--iodepth_batch_complete_min=16", f"--iodepth_batch_complete_max={FIO_DEPTH}",
        "--time_based", f"--runtime={seconds * 1000:.0f}ms", "--output-format=json")
    return {"throughput": json.loads(output[output.index("{"):])["jobs"][0]["read"]["iops"]}
