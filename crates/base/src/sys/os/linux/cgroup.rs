//! The limits of the control group, which is how containers and systemd limit a process.

use std::path::Path;

/// Version 1 reports "unlimited" as a number above this.
const LIMIT_BYTES_MAX: u64 = 1 << 60;

/// Returns the lowest memory limit in bytes of this process's cgroup and its visible ancestors, or
/// `None` if there is none. Supports versions 1 and 2 at their usual mount points.
pub fn cgroup_memory_limit() -> Option<u64> {
    find_limit(|path| std::fs::read_to_string(path).ok())
}

fn find_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let mut limits = Vec::new();
    for line in read(Path::new("/proc/self/cgroup"))?.lines() {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (root, files) = match controllers {
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"][..]),
            "memory" => ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"][..]),
            _ => continue,
        };
        // A container may see its own group at the root, although the path is that of the host.
        for group in Path::new(group).ancestors() {
            let texts = files.iter().filter_map(|it| read(&Path::new(root).join(group).join(it)));
            limits.extend(texts.filter_map(|text| text.trim().parse::<u64>().ok()));
        }
    }
    limits.into_iter().min().filter(|bytes| *bytes < LIMIT_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        find_limit(|path| match path.strip_prefix("/sys/fs/cgroup") {
            Ok(path) => files.iter().find(|it| path == Path::new(it.0)).map(|it| it.1.to_owned()),
            Err(_) => Some(groups.to_owned()),
        })
    }

    #[test]
    fn lowest_limit_of_the_group_and_its_ancestors_applies() {
        assert_eq!(limit("0::/\n", &[("memory.max", "max\n")]), None);
        assert_eq!(
            limit("0::/\n", &[("memory.max", "900\n"), ("memory.high", "700\n")]),
            Some(700)
        );
        let pod = [("a/b/memory.max", "max\n"), ("a/memory.max", "500\n"), ("c/memory.max", "1\n")];
        assert_eq!(limit("0::/a/b\n", &pod), Some(500));
        let (old, file) =
            ("5:cpu,cpuacct:/x\n4:memory:/docker/f0\n", "memory/memory.limit_in_bytes");
        assert_eq!(limit(old, &[(file, "300\n")]), Some(300));
        assert_eq!(limit(old, &[(file, "9223372036854771712\n")]), None);
    }
}
