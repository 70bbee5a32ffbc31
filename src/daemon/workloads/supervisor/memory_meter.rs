//! Measures how much memory this host can still give to guests without the OOM killer, and what a guest uses.
//!
//! `MemAvailable` alone would be wrong in both directions. For example, ZFS keeps half of the memory in its cache,
//! which does not count as available, and a cgroup may allow guests less than the host has.

use std::fs;
use std::path::Path;
use twinblk_host::procfs;

/// Upper limit of the memory that is left for the host itself, which is otherwise a 32nd of its memory.
const RESERVE_BYTES_MAX: u64 = 1 << 30;

/// The cgroups that contain all guests: the root, which has a limit only in a container, and libvirt's partition.
const CGROUPS: [&str; 2] = ["sys/fs/cgroup", "sys/fs/cgroup/machine.slice"];

/// The bytes of memory that further guests may take, according to the kernel's files below `root`; `None` if
/// `/proc/meminfo` cannot be read.
pub(super) fn available_bytes(root: &Path) -> Option<u64> {
    available_by(&|name| fs::read_to_string(root.join(name)).ok())
}

/// Adds up `MemAvailable`, the reclaimable part of ZFS's cache and free swap, less a reserve for the host. The limit of
/// a cgroup may lower the result. `read` returns the text of a kernel file.
fn available_by(read: &dyn Fn(&str) -> Option<String>) -> Option<u64> {
    let meminfo = read("proc/meminfo")?;
    let swap = free_swap(&read("proc/swaps").unwrap_or_default());
    // ZFS shrinks its cache, the ARC, under memory pressure, but not below `c_min`.
    let arc = read("proc/spl/kstat/zfs/arcstats")
        .and_then(|stats| Some(number(&stats, "size")?.saturating_sub(number(&stats, "c_min")?)));
    let of_host = kibibytes(&meminfo, "MemAvailable:")? + arc.unwrap_or(0) + swap;
    let reserve = RESERVE_BYTES_MAX.min(kibibytes(&meminfo, "MemTotal:")? / 32);
    let limits = CGROUPS
        .iter()
        .filter_map(|cgroup| left_in_cgroup(&|name| read(&format!("{cgroup}/{name}")), swap));
    Some(limits.fold(of_host.saturating_sub(reserve), u64::min))
}

/// The bytes that a cgroup may still take, including swap and its reclaimable caches; `None` if it has no limit.
fn left_in_cgroup(read: &dyn Fn(&str) -> Option<String>, free_swap: u64) -> Option<u64> {
    let value = |name| read(name)?.trim().parse::<u64>().ok();
    let (limit, stat) = (value("memory.max")?, read("memory.stat")?);
    let reclaimable = ["active_file", "inactive_file", "slab_reclaimable"];
    let reclaimable: u64 = reclaimable
        .iter()
        .filter_map(|key| number(&stat, key))
        .sum();
    let used = value("memory.current")?.saturating_sub(reclaimable);
    let swap_left = value("memory.swap.max")
        .map(|limit| limit.saturating_sub(value("memory.swap.current").unwrap_or(0)));
    Some(limit.saturating_sub(used) + swap_left.map_or(free_swap, |left| left.min(free_swap)))
}

/// The free bytes of all devices in `swaps`, the text of `/proc/swaps`. A zram device counts half, since it keeps its
/// pages in memory, compressed to about half their size.
fn free_swap(swaps: &str) -> u64 {
    let free = |line: &str| {
        let mut numbers = line.split_whitespace().skip(2).map(str::parse::<u64>);
        let (size, used) = (numbers.next()?.ok()?, numbers.next()?.ok()?);
        let bytes = size.saturating_sub(used) << 10;
        Some(match line.starts_with("/dev/zram") {
            true => bytes / 2,
            false => bytes,
        })
    };
    swaps.lines().filter_map(free).sum()
}

/// The memory of a process that the kernel cannot simply drop. Reading this never waits for the process.
pub(super) fn used_bytes(pid: i32) -> Option<u64> {
    used_by(&procfs::read(pid, "status").ok()?)
}

fn used_by(status: &str) -> Option<u64> {
    let parts = ["RssAnon:", "RssShmem:", "VmSwap:"];
    parts.iter().map(|key| kibibytes(status, key)).sum()
}

fn kibibytes(text: &str, key: &str) -> Option<u64> {
    number(text, key)?.checked_mul(1024)
}

/// The last number in the line that begins with the word `key`.
fn number(text: &str, key: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_whitespace);
    let words = lines.find(|words| words.clone().next() == Some(key))?;
    words.rev().find_map(|word| word.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// On a host of 3200 MiB, of which 1100 are available.
    fn available_mib(files: &[(&str, &str)]) -> u64 {
        let meminfo = [(
            "proc/meminfo",
            "MemTotal: 3276800 kB\nMemAvailable: 1126400 kB\n",
        )];
        let read = |name: &str| {
            let mut all = meminfo.iter().chain(files);
            Some(all.find(|file| file.0 == name)?.1.to_owned())
        };
        available_by(&read).unwrap() / MIB
    }

    #[test]
    fn swap_and_the_cache_of_zfs_count_and_the_host_keeps_a_reserve() {
        assert_eq!(available_mib(&[]), 1000);
        let swaps = "Filename Type Size Used Priority\n/dev/sda2 partition 307200 102400 -2\n\
                     /dev/zram0 partition 102400 0 100\n";
        assert_eq!(available_mib(&[("proc/swaps", swaps)]), 1250);
        let arc = "name type data\nc_min 4 104857600\nsize 4 524288000\nhdr_size 4 7\n";
        assert_eq!(available_mib(&[("proc/spl/kstat/zfs/arcstats", arc)]), 1400);
    }

    #[test]
    fn the_limit_of_a_cgroup_counts_without_its_page_cache() {
        let within = |limit| {
            available_mib(&[
                ("sys/fs/cgroup/machine.slice/memory.max", limit),
                ("sys/fs/cgroup/machine.slice/memory.current", "419430400\n"),
                (
                    "sys/fs/cgroup/machine.slice/memory.stat",
                    "anon 1\ninactive_file 104857600\n",
                ),
            ])
        };
        assert_eq!(["524288000\n", "max\n"].map(within), [200, 1000]);
    }

    #[test]
    fn a_process_counts_with_its_swapped_and_shared_memory_but_not_with_files() {
        let status = "RssAnon:\t1024 kB\nRssFile:\t9 kB\nRssShmem:\t2048 kB\nVmSwap:\t4096 kB\n";
        assert_eq!(used_by(status), Some(7 * MIB));
        assert_eq!(used_by("State:\tZ (zombie)\n"), None);
        assert!(used_bytes(std::process::id().cast_signed()) > Some(0));
    }
}
