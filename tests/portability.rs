//! Checks that Linux-only interfaces are used only in `sys/os`, which has a fallback for each. The
//! compiler does not notice a path in `/proc`. See `docs/internals/portability.md`.

use std::fs;
use std::path::{Path, PathBuf};

const OS_DIR: &str = "crates/base/src/sys/os";

/// The block log has a Linux module and a fallback of its own, in `device/`.
const BLOCK_LOG_DIR: &str = "crates/blocklog";

/// Text that indicates a Linux-only interface, or a choice between systems.
const FORBIDDEN: &[&str] = &[
    "\"/proc",
    "\"/sys/",
    "\"/dev/log",
    "\"/dev/shm",
    "target_os",
    "os::linux",
    "os::portable",
    "rustix::thread",
    "rustix::mm",
    "rustix::event",
    "epoll",
    "eventfd",
    "timerfd",
    "signalfd",
    "inotify",
    "memfd",
    "pidfd",
    "io_uring",
    "prctl",
    "prlimit",
    "death_signal",
    "sysinfo(",
    "Boottime",
    "fallocate",
    "fadvise",
    "sync_file_range",
    "copy_file_range",
    "renameat_with",
    "sendfile",
    "TMPFILE",
    "pipe_with",
    "accept_with",
    "accept4",
    "NOSIGNAL",
    "abstract_name",
    "tcp_user_timeout",
    "quickack",
    "tcp_cork",
    // On macOS these do not flush the cache of the drive. `File::sync_data` does.
    "fs::fsync",
    "fdatasync(",
];

/// The permitted uses elsewhere: a file, and text from [`FORBIDDEN`].
const EXCEPTIONS: &[(&str, &str)] = &[
    // The constructor must be in the binary, and its section exists only in ELF files.
    ("src/main.rs", "target_os"),
];

fn rust_files(path: PathBuf) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(&path) else {
        return Vec::from_iter(path.extension().is_some_and(|it| it == "rs").then_some(path));
    };
    entries.flat_map(|entry| rust_files(entry.expect("a directory entry").path())).collect()
}

/// Returns the forbidden text in a file, apart from its comments and unit tests.
fn forbidden_in(file: &Path) -> Vec<&'static str> {
    let source = fs::read_to_string(file).expect("the file is readable");
    let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let code: String = code.lines().filter(|line| !line.trim().starts_with("//")).collect();
    FORBIDDEN.iter().copied().filter(|text| code.contains(text)).collect()
}

#[test]
fn linux_interfaces_are_used_only_in_sys_os() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let files = ["src", "crates"].into_iter().flat_map(|dir| rust_files(root.join(dir)));
    let mut found = Vec::new();
    let is_exempt =
        |file: &PathBuf| [OS_DIR, BLOCK_LOG_DIR].iter().any(|it| file.starts_with(root.join(it)));
    for file in files.filter(|file| !is_exempt(file)) {
        let name = file.strip_prefix(root).expect("a file in the workspace").display().to_string();
        found.extend(forbidden_in(&file).into_iter().map(|text| (name.clone(), text)));
    }
    let found: Vec<_> = found.iter().map(|(name, text)| (name.as_str(), *text)).collect();
    assert_eq!(found, EXCEPTIONS, "move the call to {OS_DIR}, and add a fallback");
}
