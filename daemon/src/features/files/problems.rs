//! Health problems and metrics of bucket files. Every user can read the problem texts, so the texts
//! name no bucket and no file.

use crate::engine::Engine;
use crate::engine::bucket_sync_queue::BucketFileSyncFailure;

pub(super) fn local_problems(engine: &Engine) -> Vec<String> {
    let pending = engine.pending_files.lock();
    let mut problems = Vec::new();
    let missing = pending.missing_count();
    if missing > 0 {
        problems.push(format!(
            "files that are listed, but on no node that answers: {missing}. file_list with \
             `missing` names them; start the other nodes, or upload or delete these files"
        ));
    }
    if let count @ 1.. = pending.lost_images {
        problems.push(format!(
            "firmware images or plug-ins that are on no node that answers: {count}. Start the \
             other nodes, or run firmware_image_load or `tiebeam plugin add` again"
        ));
    }
    if let Some(folder) = &pending.set_aside {
        problems.push(format!(
            "{} has files that the cluster does not list, and they may be the last copies. Upload \
             those that you need with `tiebeam bucket put`, then remove that folder",
            folder.display()
        ));
    }
    let local = pending.failures.values().find_map(|failure| match failure {
        BucketFileSyncFailure::Missing => None,
        BucketFileSyncFailure::Local(why) => Some(why),
    });
    if let Some(why) = &pending.folder_error {
        problems.push(format!("files.folder cannot be used: {why}"));
    } else if let Some(why) = local {
        let count = pending.failures.len() - missing;
        problems
            .push(format!("files that this node cannot keep: {count}. The first reason: {why}"));
    }
    problems
}

pub(super) fn gauges(engine: &Engine) -> [(&'static str, &'static str, usize); 3] {
    let pending = engine.pending_files.lock();
    let lacking = pending.queued_count() + pending.failures.len();
    [
        ("bucket_files", "Files in all buckets", engine.applied.state().files.len()),
        ("bucket_files_pending", "Files that this node has yet to fetch or copy", lacking),
        ("bucket_files_missing", "Files that no node which answers has", pending.missing_count()),
    ]
}
