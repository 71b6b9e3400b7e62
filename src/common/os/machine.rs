//! Determines how much memory the process may use, and how much of it the program's code takes. The
//! memory budget (`memory::shares`) is derived from these values.
//!
//! The limit is the smallest of physical memory, the cgroup limits, the resource limits and the
//! address space. The program's size is computed from the file mappings in `/proc/self/maps`.
//!
//! `procfs` fails on a `/proc/meminfo` that lacks some of the usual lines, as an emulated one may.

use std::fs;
use std::path::Path;

use rustix::process::{Resource, getrlimit};

use crate::common::util::build;

/// The memory that a process can address. On a 32-bit system the kernel takes up to half of the 4
/// GiB, and the connections' stacks take much of the rest, however much memory the machine has.
const ADDRESSABLE_BYTES: u64 = if usize::BITS < 64 { 1 << 30 } else { u64::MAX };

/// The size of a release build, for a system without `/proc`.
const PROGRAM_BYTES: u64 = 16 << 20;

/// The percentage of the program file that a node never reads, and that therefore costs no memory.
///
/// The client's code is 18 % of the file. The tables for unwinding after a panic are at least
/// another 4 %, but a development build needs that much for its larger stack frames. A
/// profile-guided build keeps rarely used code apart, so that much less of it becomes resident.
///
/// The limits on bodies and values follow from the rest of the budget. Before a release, check that
/// the growth of the program has not made them smaller.
const UNREAD_PERCENT: u64 = match (build::IS_TRAINED, build::IS_RELEASE) {
    (true, _) => 28,
    (false, true) => 22,
    (false, false) => 18,
};

/// The memory limits that apply to this process, and the size of its program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MachineMemory {
    /// The smallest of the machine's memory and the limits set by cgroups(7) and `ulimit`.
    pub(crate) bytes: u64,
    /// The limit set by `ulimit -v` or `-d`, minus the code that is never read. A thread's whole
    /// stack counts towards this limit, whether it is used or not.
    pub(crate) address_bytes: Option<u64>,
    /// The size of the mapped files, except for the parts that a node never reads. Mapped pages
    /// count as resident once they have been read.
    pub(crate) program_bytes: u64,
}

impl MachineMemory {
    /// Reads the values from the operating system.
    pub(crate) fn read() -> Self {
        let info = rustix::system::sysinfo();
        let physical = (info.totalram as u64).saturating_mul(u64::from(info.mem_unit));
        let limit = |resource| getrlimit(resource).current;
        let address_bytes = limit(Resource::As).into_iter().chain(limit(Resource::Data)).min();
        let bytes = limit(Resource::Rss).map_or(physical, |resident| resident.min(physical));
        Self::read_under(Path::new("/"), bytes, address_bytes)
    }

    /// Reads `proc` and `sys` under `root`.
    fn read_under(root: &Path, bytes: u64, address_bytes: Option<u64>) -> Self {
        let read = |name: &str| fs::read_to_string(root.join(name)).unwrap_or_default();
        let groups = read("proc/self/cgroup");
        let limits = groups.lines().flat_map(|line| group_limits(root, line));
        // In an LXC container only this file has the limit, and sysinfo(2) describes the host.
        let limits = limits.chain(total_bytes(&read("proc/meminfo")));
        let bytes = limits.chain(address_bytes).chain([ADDRESSABLE_BYTES]).fold(bytes, u64::min);
        let (maps, program) = (read("proc/self/maps"), root.join("proc/self/exe").read_link());
        let is_program = |line: &&str| {
            program.as_ref().is_ok_and(|path| line.ends_with(&*path.to_string_lossy()))
        };
        let executable: u64 = maps.lines().filter(is_program).filter_map(file_bytes).sum();
        let unread = executable * UNREAD_PERCENT / 100;
        let mapped: u64 = maps.lines().filter_map(file_bytes).sum();
        Self {
            bytes,
            address_bytes: address_bytes.map(|limit| limit.saturating_sub(unread)),
            program_bytes: if mapped > 0 { mapped - unread } else { PROGRAM_BYTES },
        }
    }
}

/// The memory limits of a cgroup and its ancestors, given its line in `/proc/self/cgroup`.
fn group_limits(root: &Path, line: &str) -> Vec<u64> {
    let mut parts = line.splitn(3, ':').skip(1);
    let (Some(controllers), Some(group)) = (parts.next(), parts.next()) else { return Vec::new() };
    let (dir, files): (_, &[&str]) = match controllers {
        "" => ("sys/fs/cgroup", &["memory.max", "memory.high"]),
        "memory" => ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"]),
        _ => return Vec::new(),
    };
    let limit = |(group, file): (&Path, &&str)| {
        let path = root.join(dir).join(group.strip_prefix("/").ok()?).join(file);
        // "max" means no limit, and fails to parse.
        fs::read_to_string(path).ok()?.trim().parse().ok()
    };
    let groups = Path::new(group).ancestors();
    groups.flat_map(|group| files.iter().map(move |file| (group, file))).filter_map(limit).collect()
}

/// The machine's memory, given the text of `/proc/meminfo`.
fn total_bytes(info: &str) -> Option<u64> {
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kibibytes: u64 = total.trim_end().strip_suffix("kB")?.trim().parse().ok()?;
    kibibytes.checked_mul(1024).filter(|bytes| *bytes > 0)
}

/// The size of a readable mapping of a file, given its line in `/proc/self/maps`.
fn file_bytes(line: &str) -> Option<u64> {
    let mut fields = line.split_whitespace();
    let (start, end) = fields.next()?.split_once('-')?;
    let is_readable_file = fields.next()?.starts_with('r') && fields.nth(3)?.starts_with('/');
    if !is_readable_file {
        return None;
    }
    let number = |text| u64::from_str_radix(text, 16).ok();
    number(end)?.checked_sub(number(start)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn machine(files: &[(&str, &str)], address_bytes: Option<u64>) -> MachineMemory {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        MachineMemory::read_under(root.path(), 512 * MIB, address_bytes)
    }

    #[test]
    fn smallest_limit_applies() {
        let cgroup_v2 = [
            ("proc/self/cgroup", "0::/system.slice/quorlited.service\n"),
            ("sys/fs/cgroup/system.slice/quorlited.service/memory.max", "max\n"),
            ("sys/fs/cgroup/system.slice/memory.max", "134217728\n"),
        ];
        assert_eq!(machine(&cgroup_v2, None).bytes, 128 * MIB);
        assert_eq!(machine(&cgroup_v2, Some(100 * MIB)).bytes, 100 * MIB);
        let high = ("sys/fs/cgroup/system.slice/quorlited.service/memory.high", "67108864\n");
        assert_eq!(machine(&[cgroup_v2[0], cgroup_v2[2], high], None).bytes, 64 * MIB);
        let container = [("proc/self/cgroup", "0::/\n"), ("sys/fs/cgroup/memory.max", "67108864")];
        assert_eq!(machine(&container, None).bytes, 64 * MIB);
        let cgroup_v1 = [
            ("proc/self/cgroup", "5:cpu:/a\n4:memory:/docker/b\n"),
            ("sys/fs/cgroup/memory/docker/b/memory.limit_in_bytes", "268435456\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
        ];
        assert_eq!(machine(&cgroup_v1, None).bytes, 256 * MIB);
        assert_eq!(machine(&cgroup_v2[..2], None).bytes, 512 * MIB);
        assert_eq!(machine(&[], None).bytes, 512 * MIB);
        let lxc = ("proc/meminfo", "MemTotal:         262144 kB\nMemFree:            1024 kB\n");
        assert_eq!(machine(&[lxc], None).bytes, 256 * MIB);
        assert_eq!(machine(&[lxc, cgroup_v2[0], cgroup_v2[2]], None).bytes, 128 * MIB);
    }

    #[test]
    fn program_size_is_the_sum_of_mapped_files() {
        let maps = "1000-3000 r-xp 00000000 fe:00 7 /usr/bin/quorlited\n\
                    3000-9000 ---p 00002000 fe:00 7 /usr/bin/quorlited\n\
                    9000-a000 rw-p 00000000 00:00 0 [heap]\n\
                    a000-b000 rw-p 00000000 00:00 0\n";
        assert_eq!(machine(&[("proc/self/maps", maps)], None).program_bytes, 0x2000);
        assert_eq!(machine(&[], None).program_bytes, PROGRAM_BYTES);
    }

    #[test]
    fn unread_code_takes_address_space_but_no_memory() {
        let root = tempfile::tempdir().unwrap();
        let proc_self = root.path().join("proc/self");
        fs::create_dir_all(&proc_self).unwrap();
        let maps = "1000-2000 r-xp 00000000 fe:00 8 /lib/libc.so.6\n\
                    2000-8000 r-xp 00000000 fe:00 7 /usr/bin/quorlited\n";
        fs::write(proc_self.join("maps"), maps).unwrap();
        std::os::unix::fs::symlink("/usr/bin/quorlited", proc_self.join("exe")).unwrap();
        let machine = MachineMemory::read_under(root.path(), MIB, Some(MIB));
        let unread = 0x6000 * UNREAD_PERCENT / 100;
        assert_eq!(
            (machine.program_bytes, machine.address_bytes),
            (0x7000 - unread, Some(MIB - unread))
        );
    }
}
