//! Measures a plug-in's processes against its limits.
//!
//! The shim measures, because the limits of a cgroup need `DelegateSubgroup` of systemd 254.

use crate::sandbox::Sandbox;
use std::fs;
use std::time::Duration;

pub(crate) const MEASURE_INTERVAL: Duration = Duration::from_millis(200);

/// A file of `/proc/PID` and its lines for anonymous, shared and swapped memory. Mapped files are
/// left out, because the kernel can drop them.
type MemorySource = (&'static str, [&'static str; 3]);
/// It is quick, but counts the pages of a forked process again.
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
pub(crate) fn describe_exceeded_limit(sandbox: &Sandbox, pids: &[i32]) -> Option<String> {
    let Sandbox { processes, memory_mib, .. } = sandbox;
    if pids.len() as u64 > *processes {
        return Some(format!("it had {} processes, and `processes` is {processes}", pids.len()));
    }
    let resident = |pid: &i32| memory_kib(*pid, RESIDENT);
    if pids.iter().filter_map(resident).sum::<u64>() >> 10 <= *memory_mib {
        return None;
    }
    let proportional = |pid: &i32| memory_kib(*pid, PROPORTIONAL).or_else(|| resident(pid));
    let used_mib = pids.iter().filter_map(proportional).sum::<u64>() >> 10;
    (used_mib > *memory_mib)
        .then(|| format!("it used {used_mib} MiB, and `memory_mib` is {memory_mib}"))
}
