//! The memory of the machine, or of this process's container or unit.

use std::{fs, path::Path};

/// Returns the least of the machine's memory and the limits of this process's cgroups.
pub fn memory_bytes() -> u64 {
    let machine = rustix::system::sysinfo();
    let machine_bytes = (machine.totalram as usize).saturating_mul(machine.mem_unit as usize);
    let membership = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limit = cgroup_limit(&membership, Path::new("/sys/fs/cgroup"));
    limit.unwrap_or(u64::MAX).min(machine_bytes as u64)
}

/// Returns the lowest memory limit of the cgroups in `membership` and of their ancestors.
///
/// A container may see its own cgroup at `mount`, while `membership` has the path on the host.
fn cgroup_limit(membership: &str, mount: &Path) -> Option<u64> {
    let mut files = Vec::new();
    for line in membership.lines() {
        let (root, names, path): (_, &[_], _) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", path] => (mount.to_owned(), &["memory.max", "memory.high"], path),
            [_, controllers, path] if controllers.split(',').any(|it| it == "memory") => {
                (mount.join("memory"), &["memory.limit_in_bytes"], path)
            }
            _ => continue,
        };
        for group in Path::new(path.trim_start_matches('/')).ancestors() {
            files.extend(names.iter().map(|name| root.join(group).join(name)));
        }
    }
    let read_number = |file| fs::read_to_string(file).ok()?.trim().parse().ok();
    files.into_iter().filter_map(read_number).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit_with_files(membership: &str, files: &[(&str, &str)]) -> Option<u64> {
        let mount = tempfile::tempdir().unwrap();
        for (path, value) in files {
            let path = mount.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{value}\n")).unwrap();
        }
        cgroup_limit(membership, mount.path())
    }

    /// The formats are those of Linux's `Documentation/admin-guide/cgroup-v2.rst`.
    #[test]
    fn lowest_limit_of_a_unit_and_its_slices_applies() {
        let unit = "0::/system.slice/tidings.service\n";
        let unlimited = ("system.slice/tidings.service/memory.max", "max");
        let slice = ("system.slice/memory.max", "2000");
        let high = ("system.slice/tidings.service/memory.high", "1000");
        assert_eq!(limit_with_files(unit, &[unlimited]), None);
        assert_eq!(limit_with_files(unit, &[unlimited, slice]), Some(2000));
        assert_eq!(
            limit_with_files(unit, &[unlimited, slice, high]),
            Some(1000)
        );
    }

    #[test]
    fn container_finds_its_limit_at_the_mount_point() {
        assert_eq!(
            limit_with_files("0::/\n", &[("memory.max", "500")]),
            Some(500)
        );
        let version_1 = "5:cpu,cpuacct:/docker/1f\n4:memory:/docker/1f\n0::/\n";
        assert_eq!(
            limit_with_files(version_1, &[("memory/memory.limit_in_bytes", "700")]),
            Some(700)
        );
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_membership_has_no_limit(text in "([0-9]?:?(memory|cpu,)?:?[a-c/:]{0,9}\n){0,4}") {
            assert_eq!(limit_with_files(&text, &[]), None);
        }
    }
}
