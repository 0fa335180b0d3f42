//! The disk reserve while a disk fills up completely and then has free space again.

use serde_json::{Value, json};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use tiebeam_testkit::eventually;
use tiebeam_tests::{Options, TestNode, gauge, need, node, run};

const MIB: u64 = 1 << 20;

/// Whether tests may mount a tmpfs. If not, records `group` as skipped.
pub fn can_mount(group: &str) -> bool {
    let mounts = "test $(id -u) = 0 && d=$(mktemp -d) && trap 'rmdir $d' EXIT && \
                  mount -t tmpfs none $d && umount $d";
    need(group, &["sh", "-c", mounts])
}

/// Moves the node's data onto a small tmpfs, which the node unmounts when it is dropped.
pub fn mount_small_disk(node: &TestNode, mib: u64) {
    let aside = node.folder.join("aside");
    std::fs::rename(&node.data, &aside).expect("a folder is renamed");
    std::fs::create_dir(&node.data).expect("a folder is made");
    let options = format!("size={mib}m,mode=700");
    run(Command::new("mount").args(["-t", "tmpfs", "-o", &options, "none"]).arg(&node.data), "")
        .ok();
    let _ = std::fs::remove_file(aside.join("reserve"));
    run(Command::new("cp").arg("-aT").arg(&aside).arg(&node.data), "").ok();
}

/// Grows the file `filler` until only `left` bytes are free on the node's file system.
#[track_caller]
pub fn fill_disk(node: &TestNode, left: u64) {
    let filler = node.data.join("filler");
    let _ = std::fs::remove_file(&filler);
    let free = nix::sys::statvfs::statvfs(&node.data).expect("a file system");
    let free = free.blocks_available() as u64 * free.fragment_size() as u64;
    let bytes = free.saturating_sub(left).to_string();
    run(Command::new("fallocate").args(["-l", &bytes]).arg(&filler), "").ok();
}

/// Replaces a directory with a regular file until dropped.
struct BlockedDirectory(PathBuf);

impl BlockedDirectory {
    fn new(folder: PathBuf) -> BlockedDirectory {
        std::fs::rename(&folder, folder.with_extension("aside")).expect("a folder is renamed");
        std::fs::write(&folder, "").expect("a file is written");
        BlockedDirectory(folder)
    }
}

impl Drop for BlockedDirectory {
    fn drop(&mut self) {
        std::fs::remove_file(&self.0).expect("the file is removed");
        std::fs::rename(self.0.with_extension("aside"), &self.0).expect("the folder is back");
    }
}

fn is_too_busy(answer: Result<Value, Value>) -> bool {
    answer.is_err_and(|error| error["data"]["name"] == "too_busy")
}

fn reserved_bytes(data: &Path) -> Option<u64> {
    let facts = std::fs::metadata(data.join("reserve")).ok()?;
    // The file is briefly empty before its blocks are allocated.
    (facts.len() > 0 && facts.blocks() * 512 >= facts.len()).then_some(facts.len())
}

#[test]
fn disk_reserve_is_released_when_full_and_restored_when_space_returns() {
    if !can_mount("a full disk") {
        return;
    }
    let options = Options::default().set("disk.free_bytes_min", "24MiB");
    let mut node = TestNode::init(options.set("disk.reserve_bytes", "16MiB"));
    mount_small_disk(&node, 300);
    node.run();
    let call = |node: &TestNode, job: &str, kwargs: Value| {
        node.call(&node.admin(), "job_exec", json!([job, kwargs]))
    };
    let set = |node: &TestNode| {
        call(node, "config_set", json!({"params": {"path": "app/a", "value": 1}}))
    };
    assert_eq!(eventually("room is reserved", || reserved_bytes(&node.data)), 16 * MIB);
    assert!(set(&node).is_ok());
    // Wait for the log to preallocate its spare segment, which would otherwise use up the free
    // space that the test leaves.
    let log = || std::fs::read_dir(node.data.join("log")).expect("a log").flatten();
    let segments = || log().filter(|e| e.file_name().to_string_lossy().starts_with("seg-")).count();
    eventually("a spare segment", || (segments() == 2).then_some(()));

    // With little free space, changes are refused and reads still work.
    let filler = node.data.join("filler");
    let leave = |left: u64| fill_disk(&node, left);
    leave(20 * MIB);
    eventually("changes are refused", || is_too_busy(set(&node)).then_some(()));
    assert!(call(&node, "node_list", json!({})).is_ok());
    assert_eq!(reserved_bytes(&node.data), Some(16 * MIB));

    // With a full disk, the node releases the reserve and takes a snapshot. The snapshot fails
    // until its directory is restored.
    let snapshots = gauge(&node, "tiebeam_snapshots_total");
    let blocked = BlockedDirectory::new(node.data.join("snapshots"));
    leave(6 * MIB);
    eventually("the reserve is given back", || reserved_bytes(&node.data).is_none().then_some(()));
    let health = || node.get(&node.admin(), "/health/ready").text();
    let has_warning = || health().contains("no snapshot can be written");
    eventually("it says that there is no snapshot", || has_warning().then_some(()));
    assert!(gauge(&node, "tiebeam_snapshots_failed_total") > 0);
    drop(blocked);
    eventually("a snapshot", || {
        (gauge(&node, "tiebeam_snapshots_total") > snapshots).then_some(())
    });
    eventually("it says so no more", || (!has_warning()).then_some(()));
    assert_eq!(gauge(&node, "tiebeam_disk_reserve_bytes"), 0);
    assert!(is_too_busy(set(&node)) && is_too_busy(call(&node, "node_list", json!({}))));
    assert!(call(&node, "node_list", json!({"volatile": true})).is_ok());
    assert!(health().contains("the reserve is given back"), "{}", health());
    assert!(node::read(&node.log_file()).contains("the reserve is given back"));

    // Once space is free again, the node recovers without a restart.
    std::fs::remove_file(&filler).expect("the filler is removed");
    assert_eq!(eventually("room is reserved", || reserved_bytes(&node.data)), 16 * MIB);
    eventually("changes are taken", || set(&node).is_ok().then_some(()));
    assert_eq!(node.terminate(), 0);
}
