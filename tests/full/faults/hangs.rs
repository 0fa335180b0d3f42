//! A disk that stops answering under one of three nodes, as a dead drive or a backup that freezes
//! the file system makes it: the others go on, and the node says what is wrong.

use super::disks::{Injected, can_trace};
use super::load::Load;
use super::{Site, tells};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tiebeam_testkit::eventually;
use tiebeam_tests::program::command;
use tiebeam_tests::{Options, TestNode, run};

const WRITERS: u64 = 8;
/// So many calls show that clients are served again.
const SERVED: u64 = 200;
/// How long the disk hangs, in seconds, unless `TIEBEAM_HANG_SECONDS` says otherwise.
const HANGS_S: u64 = 6;

/// A file system of its own under a node's data folder, that can be frozen.
struct Disk(PathBuf);

impl Disk {
    #[track_caller]
    fn under(node: &TestNode) -> Disk {
        let (image, aside) = (node.folder.join("disk"), node.folder.join("aside"));
        let file = std::fs::File::create(&image).expect("a new file");
        file.set_len(2 << 30).expect("a sparse file");
        run(command("mkfs.ext4", &["-q", "-F"]).arg(&image), "").ok();
        std::fs::rename(&node.data, &aside).expect("a folder is renamed");
        std::fs::create_dir(&node.data).expect("a folder is made");
        run(command("mount", &["-o", "loop"]).arg(&image).arg(&node.data), "").ok();
        let disk = Disk(node.data.clone());
        std::fs::remove_dir(node.data.join("lost+found")).expect("it is empty");
        run(command("cp", &["-aT"]).arg(&aside).arg(&node.data), "").ok();
        disk
    }

    #[track_caller]
    fn freeze(&self) -> Frozen<'_> {
        run(command("fsfreeze", &["-f"]).arg(&self.0), "").ok();
        Frozen(&self.0)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg("-l").arg(&self.0).status();
        assert!(unmounted.is_ok_and(|status| status.success()), "{} stays", self.0.display());
    }
}

/// A file system that takes nothing until this is dropped.
struct Frozen<'a>(&'a Path);

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        let _ = Command::new("fsfreeze").arg("-u").arg(self.0).status();
    }
}

/// Whether the machine lets tests mount and freeze file systems. If not, syncs are held up instead.
fn can_freeze() -> bool {
    let freeze = "d=$(mktemp -d) && truncate -s 64M $d/i && mkfs.ext4 -q -F $d/i && mkdir $d/m && \
                  mount -o loop $d/i $d/m && fsfreeze -f $d/m && fsfreeze -u $d/m; e=$?; \
                  umount $d/m; rm -r $d; exit $e";
    Command::new("sh").args(["-c", freeze]).output().is_ok_and(|ended| ended.status.success())
}

fn hangs_for() -> Duration {
    let seconds = std::env::var("TIEBEAM_HANG_SECONDS").ok();
    Duration::from_secs(seconds.and_then(|text| text.parse().ok()).unwrap_or(HANGS_S))
}

/// Freezes the disk of the master or of another node while clients write.
fn hangs(under: &str, of_master: bool) {
    let can_freeze = can_freeze();
    if !can_freeze && !can_trace() {
        return;
    }
    let mut disks = Vec::new();
    let site = Site::start_with(&Options::default(), |node| {
        disks.extend(can_freeze.then(|| Disk::under(node)));
    });
    let Some(mut site) = site else { return };
    let load = Load::start(&site.cluster, WRITERS);
    std::thread::sleep(Duration::from_secs(1));
    let master = site.cluster.master();
    let at = if of_master { master } else { site.follower() };
    let before = load.pulse.beats();
    let frozen = disks.get(at).map(Disk::freeze);
    let held_up = (!can_freeze).then(|| Injected::into(site.node(at), "delay_enter=3600s"));
    eventually("clients are served", || (load.pulse.beats() > before + SERVED).then_some(()));
    eventually("it tells", || tells(site.node(at), "the disk under the log has not").then_some(()));
    let leads = site.master_among(&site.others(at));
    assert!(leads != at, "a master needs its disk");
    std::thread::sleep(hangs_for());
    drop((frozen, held_up));
    eventually("its disk answers", || {
        (!tells(site.node(at), "the disk under the log has not")).then_some(())
    });
    load.end(&format!("a hanging disk under {under}"));
    site.compare();
    drop(site);
}

#[test]
fn a_master_whose_disk_hangs_leaves_its_place_to_another_one() {
    hangs("the master", true);
}

#[test]
fn a_follower_whose_disk_hangs_holds_nobody_up() {
    hangs("a follower", false);
}
