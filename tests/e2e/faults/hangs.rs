//! The disk of one node of three hangs, as with a dead drive or a backup that freezes the file
//! system. The other nodes continue, and the node reports the problem.

use super::disks::{SyncFaultInjector, can_trace};
use super::load::Load;
use super::{NamespacedCluster, reports_problem};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tiebeam_testkit::eventually;
use tiebeam_tests::disk_use::disk_temp_dir;
use tiebeam_tests::program::command;
use tiebeam_tests::{Options, TestNode, run};

const WRITERS: u64 = 8;
/// Number of successful calls that shows that clients are served again.
const MIN_SERVED_CALLS: u64 = 200;
/// Duration of the hang in seconds. `TIEBEAM_HANG_SECONDS` overrides it.
const HANGS_S: u64 = 6;

/// A loop-mounted file system for a node's data directory, which can be frozen.
struct FreezableDisk(PathBuf);

impl FreezableDisk {
    #[track_caller]
    fn mount_for(node: &TestNode) -> FreezableDisk {
        let image =
            disk_temp_dir().join(node.folder.file_name().expect("a name")).with_extension("img");
        let aside = node.folder.join("aside");
        let file = std::fs::File::create(&image).expect("a new file");
        file.set_len(2 << 30).expect("a sparse file");
        run(command("mkfs.ext4", &["-q", "-F"]).arg(&image), "").ok();
        std::fs::rename(&node.data, &aside).expect("a folder is renamed");
        std::fs::create_dir(&node.data).expect("a folder is made");
        run(command("mount", &["-o", "loop"]).arg(&image).arg(&node.data), "").ok();
        // The loop device holds the image until the node is dropped and unmounts it.
        std::fs::remove_file(&image).expect("it is ours");
        std::fs::remove_dir(node.data.join("lost+found")).expect("it is empty");
        run(command("cp", &["-aT"]).arg(&aside).arg(&node.data), "").ok();
        FreezableDisk(node.data.clone())
    }

    #[track_caller]
    fn freeze(&self) -> FreezeGuard<'_> {
        run(command("fsfreeze", &["-f"]).arg(&self.0), "").ok();
        FreezeGuard(&self.0)
    }
}

/// Guard that keeps a file system frozen until it is dropped.
struct FreezeGuard<'a>(&'a Path);

impl Drop for FreezeGuard<'_> {
    fn drop(&mut self) {
        let _ = Command::new("fsfreeze").arg("-u").arg(self.0).status();
    }
}

/// Whether tests may mount and freeze file systems. If not, they delay syncs instead.
fn can_freeze() -> bool {
    let freeze = "d=$(mktemp -d) && truncate -s 64M $d/i && mkfs.ext4 -q -F $d/i && mkdir $d/m && \
                  mount -o loop $d/i $d/m && fsfreeze -f $d/m && fsfreeze -u $d/m; e=$?; \
                  umount $d/m; rm -r $d; exit $e";
    let ended = command("sh", &["-c", freeze]).env("TMPDIR", disk_temp_dir()).output();
    ended.is_ok_and(|ended| ended.status.success())
}

fn hang_duration() -> Duration {
    let seconds = std::env::var("TIEBEAM_HANG_SECONDS").ok();
    Duration::from_secs(seconds.and_then(|text| text.parse().ok()).unwrap_or(HANGS_S))
}

/// Freezes the disk of the master or of another node while clients write.
fn run_disk_hang(under: &str, of_master: bool) {
    let can_freeze = can_freeze();
    if !can_freeze && !can_trace() {
        return;
    }
    let mut disks = Vec::new();
    let options = if of_master { Options::default().fast_elections() } else { Options::default() };
    let site = NamespacedCluster::start_with(&options, |node| {
        disks.extend(can_freeze.then(|| FreezableDisk::mount_for(node)));
    });
    let Some(mut site) = site else { return };
    let load = Load::start(&site.cluster, WRITERS);
    std::thread::sleep(Duration::from_secs(1));
    let master = site.cluster.master();
    let at = if of_master { master } else { site.follower() };
    let frozen = disks.get(at).map(FreezableDisk::freeze);
    let held_up =
        (!can_freeze).then(|| SyncFaultInjector::attach(site.node(at), "delay_enter=3600s"));
    let before = load.pulse.ack_count();
    eventually("clients are served", || {
        (load.pulse.ack_count() > before + MIN_SERVED_CALLS).then_some(())
    });
    eventually("it tells", || {
        reports_problem(site.node(at), "the disk under the log has not").then_some(())
    });
    let leads = site.master_among(&site.others(at));
    assert!(leads != at, "a master needs its disk");
    std::thread::sleep(hang_duration());
    drop((frozen, held_up));
    eventually("its disk answers", || {
        (!reports_problem(site.node(at), "the disk under the log has not")).then_some(())
    });
    load.stop_and_verify(&format!("a hanging disk under {under}"));
    site.stop_and_compare();
}

#[test]
fn a_master_whose_disk_hangs_is_replaced() {
    run_disk_hang("the master", true);
}

#[test]
fn a_follower_whose_disk_hangs_does_not_block_clients() {
    run_disk_hang("a follower", false);
}
