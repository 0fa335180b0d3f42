//! Checks the memory use and process count of a running plug-in against its limits.
//!
//! The shim (the plug-in's supervisor process) polls `/proc` instead of setting cgroup limits.
//! Cgroup limits would need `DelegateSubgroup` in the daemon's systemd unit, and systemd versions
//! before 254 lack that option.

use super::sandbox::SandboxSpec;
use std::fs;
use std::time::Duration;

pub(crate) const MEASURE_INTERVAL: Duration = Duration::from_millis(200);
const PASSES_MAX: usize = 4;

/// The name of a file in `/proc/PID`, and the names of its fields for anonymous, shared and swapped
/// memory. Memory-mapped files are not counted, because the kernel can evict their pages.
type MemorySource = (&'static str, [&'static str; 3]);
/// The `/proc` fields for a process's resident set size (RSS), which are cheap to read. Their sum
/// over several processes can be too high, because a page that forked processes share is counted
/// once per process.
const RESIDENT: MemorySource = ("status", ["RssAnon", "RssShmem", "VmSwap"]);
const PROPORTIONAL: MemorySource = ("smaps_rollup", ["Pss_Anon", "Pss_Shmem", "SwapPss"]);

fn memory_kib(pid: i32, (file, names): MemorySource) -> Option<u64> {
    let text = fs::read(format!("/proc/{pid}/{file}")).ok()?;
    let kib = |line: &str| {
        let (name, value) = line.split_once(':')?;
        value.trim().strip_suffix(" kB").filter(|_| names.contains(&name))?.parse::<u64>().ok()
    };
    Some(String::from_utf8_lossy(&text).lines().filter_map(kib).sum())
}

/// Describes the limit that these processes exceed.
pub(crate) fn describe_exceeded_limit(sandbox: &SandboxSpec, pids: &[i32]) -> Option<String> {
    let SandboxSpec { processes, memory_mib, .. } = sandbox;
    if pids.len() as u64 > *processes {
        return Some(format!("it had {} processes, and `processes` is {processes}", pids.len()));
    }
    let resident = |pid: &i32| memory_kib(*pid, RESIDENT);
    if pids.iter().filter_map(resident).sum::<u64>() >> 10 <= *memory_mib {
        return None;
    }
    let proportional = |pid: &i32| memory_kib(*pid, PROPORTIONAL).or_else(|| resident(pid));
    // If a process forks or ends during a pass, the shares of one page add up to more than one.
    let mut used_mib = u64::MAX;
    for _ in 0..PASSES_MAX {
        if used_mib > *memory_mib {
            used_mib = used_mib.min(pids.iter().filter_map(proportional).sum::<u64>() >> 10);
        }
    }
    (used_mib > *memory_mib)
        .then(|| format!("it used {used_mib} MiB, and `memory_mib` is {memory_mib}"))
}
