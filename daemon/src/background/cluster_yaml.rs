//! Publishes the configuration as `<data>/config/cluster.yaml`, and detects manual edits of that
//! file.
//!
//! The newest config revision is written at most once per 100 ms, and the last 10 published
//! revisions are stored in the same directory. The file is derived from the replicated State. If
//! its content differs from what was published, the file is saved as `edited-<time>.yaml` and
//! rewritten.
//!
//! The newest `cluster-<revision>.yaml` is a hard link, so that the text is written only once.

use crate::engine::Engine;
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::State;
use tiebeam_core::config::tree::{Hash, MapKey, MapNode, TreeNode};
use tiebeam_proto::canonical::hex;
use tiebeam_proto::chain::sha256;
use tiebeam_proto::{jobfile, report};
use tiebeamd_store::{durable_file, pacing};

/// Minimum interval between two publications.
const PUBLISH_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// A large file is published less often, to spare the disk: a second for each MB, up to this pause.
const SIZE_PAUSE_MAX: Duration = Duration::from_secs(2);
/// A larger map is rendered and cached key by key. Each publication visits every fragment, so a
/// service of ordinary size must be only one.
const FRAGMENT_BYTES_MAX: usize = 32 << 10;
/// The interval for comparing the file with the published content.
const COMPARE_EVERY: Duration = Duration::from_secs(20);
/// Number of published revisions, and of edited files, that are retained.
const FILES_MAX: usize = 10;
/// The subdirectory of the data directory that holds the published configuration.
pub const FOLDER: &str = "config";
/// The published file.
pub const FILE: &str = "cluster.yaml";

#[derive(Debug, thiserror::Error)]
pub enum ClusterYamlWriteError {
    /// A file could not be written.
    #[error("the configuration cannot be published")]
    Write(#[source] durable_file::DurableFileWriteError),
    /// A file could not be read, listed or renamed.
    #[error("cannot read, list or rename {}", .0.display())]
    Folder(PathBuf, #[source] std::io::Error),
}

/// Caches the YAML of small subtrees, most of which are unchanged in the next revision.
#[derive(Default)]
struct ConfigYamlRenderCache {
    fragment: Option<((Hash, u64), String)>,
    children: BTreeMap<MapKey, ConfigYamlRenderCache>,
}

impl ConfigYamlRenderCache {
    fn render_map(&mut self, map: &MapNode, indent: &str, out: &mut String) {
        let mut before = std::mem::take(self).children;
        let render = |(name, node): (&MapKey, &Arc<TreeNode>)| {
            let mut child = before.remove(name).unwrap_or_default();
            child.render_entry(name, node, indent, out);
            (name.clone(), child)
        };
        self.children = map.iter().map(render).collect();
    }

    fn render_entry(&mut self, name: &str, node: &TreeNode, indent: &str, out: &mut String) {
        if let Some(map) = node.as_map().filter(|_| node.size_bytes() > FRAGMENT_BYTES_MAX) {
            let empty = render_yaml_entry(name, Value::Object(Default::default()));
            if let Some(heading) = empty.strip_suffix(" {}\n").filter(|it| !it.contains('\n')) {
                out.extend([indent, heading, "\n"]);
                return self.render_map(map, &format!("{indent}  "), out);
            }
        }
        self.children.clear();
        let key = (node.hash(), node.float_digest());
        self.fragment.take_if(|(known, _)| *known != key);
        let (_, text) = self.fragment.get_or_insert_with(|| {
            let lines = render_yaml_entry(name, node.to_redacted_value());
            let indented = |line| [if line == "\n" { "" } else { indent }, line];
            (key, lines.split_inclusive('\n').flat_map(indented).collect())
        });
        out.push_str(text);
    }
}

/// Renders a map with the single key `name` as YAML.
fn render_yaml_entry(name: &str, value: Value) -> String {
    jobfile::yaml(&Value::Object([(name.to_owned(), value)].into_iter().collect()))
}

/// Renders the configuration as YAML from cached fragments. The result is the same as rendering it
/// in one pass.
fn render_config_body(root: &MapNode, cache: &mut ConfigYamlRenderCache) -> String {
    if root.is_empty() {
        return "{}\n".to_owned();
    }
    // Each buffer that is outgrown would be copied, and cost fresh pages.
    let mut body =
        String::with_capacity(2 * root.iter().map(|(_, it)| it.size_bytes()).sum::<usize>());
    cache.render_map(root, "", &mut body);
    body
}

/// Renders the content of the published file for `state`.
pub fn render_cluster_yaml(state: &State) -> String {
    render_file_with_cache(state, &mut ConfigYamlRenderCache::default())
}

fn render_file_with_cache(state: &State, cache: &mut ConfigYamlRenderCache) -> String {
    let revision = state.revision;
    let mut text = state
        .config
        .root()
        .as_map()
        .map_or_else(String::new, |root| render_config_body(root, cache));
    let checksum = hex(&sha256(&[text.as_bytes()]));
    let root = hex(&state.config.hash());
    let header = format!(
        "# The configuration of cluster {}, published by tiebeamd: do not edit, use its jobs.\n\
         # revision: {revision}\n# root: sha256:{root}\n# checksum: sha256:{checksum}\n",
        state.cluster.name
    );
    text.insert_str(0, &header);
    text
}

fn write_revision_files(
    folder: &Path,
    state: &State,
    cache: &mut ConfigYamlRenderCache,
) -> Result<String, ClusterYamlWriteError> {
    let text = render_file_with_cache(state, cache);
    durable_file::ensure_dir(folder, 0o700).map_err(ClusterYamlWriteError::Write)?;
    let write = |file: &Path| {
        durable_file::replace_atomically(file, text.as_bytes(), 0o600)
            .map_err(ClusterYamlWriteError::Write)
    };
    let (current, numbered) = (folder.join(FILE), revision_file(folder, state.revision));
    write(&current)?;
    // The link fails if the name exists, as after a restart, and on some file systems.
    std::fs::hard_link(&current, &numbered).or_else(|_| write(&numbered))?;
    prune_numbered_files(folder, "cluster-")?;
    Ok(text)
}

fn revision_file(folder: &Path, revision: u64) -> PathBuf {
    folder.join(format!("cluster-{revision}.yaml"))
}

/// An edit in place has also changed the numbered file. Writes `published` anew, and removes any
/// other numbered file that has the edit.
fn repair_revision_file(
    folder: &Path,
    edited: &Path,
    (revision, published): (u64, &str),
) -> std::io::Result<()> {
    let inode = |file: &Path| file.metadata().ok().map(|about| about.ino());
    for (_, name) in list_numbered_files(folder, "cluster-").unwrap_or_default() {
        if inode(&folder.join(&name)) == inode(edited) {
            std::fs::remove_file(folder.join(name))?;
        }
    }
    durable_file::replace_atomically(&revision_file(folder, revision), published.as_bytes(), 0o600)
        .map_err(std::io::Error::other)
}

/// Lists the files named `<prefix><number>.yaml`, sorted by number.
fn list_numbered_files(
    folder: &Path,
    prefix: &str,
) -> Result<Vec<(u64, String)>, ClusterYamlWriteError> {
    let failed = |error| ClusterYamlWriteError::Folder(folder.to_owned(), error);
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name().to_string_lossy().into_owned();
        let number = name.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(".yaml"));
        if let Some(number) = number.and_then(|number| number.parse::<u64>().ok()) {
            found.push((number, name));
        }
    }
    found.sort();
    Ok(found)
}

/// Deletes all but the newest [`FILES_MAX`] files with this prefix.
fn prune_numbered_files(folder: &Path, prefix: &str) -> Result<(), ClusterYamlWriteError> {
    let found = list_numbered_files(folder, prefix)?;
    for (_, name) in found.iter().rev().skip(FILES_MAX) {
        let removed = std::fs::remove_file(folder.join(name));
        removed.map_err(|error| ClusterYamlWriteError::Folder(folder.to_owned(), error))?;
    }
    Ok(())
}

/// Returns the path `edited-<number>.yaml` for a manual edit that was detected at the Unix time
/// `seconds`. The number is that time, raised above all existing numbers if necessary. Otherwise
/// the newest edit would be pruned first after the clock is set back, and two edits in one second
/// would collide.
fn manual_edit_backup_path(folder: &Path, seconds: u64) -> PathBuf {
    let last = list_numbered_files(folder, "edited-").unwrap_or_default().pop();
    let number = last.map_or(seconds, |(last, _)| seconds.max(last.saturating_add(1)));
    folder.join(format!("edited-{number}.yaml"))
}

/// Publishes each new revision of the configuration, until the node stops.
pub async fn run_cluster_yaml_publisher(engine: Arc<Engine>) {
    let folder = engine.data.join(FOLDER);
    // First apply everything that was committed before this process started.
    while !engine.cluster.is_caught_up() {
        tokio::select! {
            () = tokio::time::sleep(PUBLISH_INTERVAL_MIN) => {}
            () = engine.stop.cancelled() => return,
        }
    }
    let mut due = engine.applied.watch_due_work();
    let mut last: Option<(u64, String)> = None;
    let cache = Arc::new(Mutex::new(ConfigYamlRenderCache::default()));
    let mut compare = tokio::time::interval(COMPARE_EVERY);
    loop {
        if last.as_ref().map(|(revision, _)| *revision) != Some(engine.applied.state().revision) {
            // Changes come in bursts. A file with only the first one would lack the others for a
            // whole pause.
            let lead = size_pause(last.as_ref()) / 20;
            tokio::time::sleep(lead).await;
            let state = engine.applied.state();
            let pause = publish_cluster_yaml(&engine, &folder, state, &mut last, &cache).await;
            let pause = pause.max(size_pause(last.as_ref())).saturating_sub(lead);
            pause_unless_awaited(&engine, pause).await;
        }
        tokio::select! {
            _ = due.changed() => {}
            _ = compare.tick() => {
                if let Some((_, text)) = &last {
                    restore_file_if_edited(&engine, &folder, text);
                }
            }
            () = engine.stop.cancelled() => return,
        }
    }
}

fn size_pause(last: Option<&(u64, String)>) -> Duration {
    let bytes = last.map_or(0, |(_, text)| text.len() as u64);
    Duration::from_micros(bytes).min(SIZE_PAUSE_MAX)
}

/// Every node sees a running `config_wait` in its State, so the job needs no message to hurry them.
async fn pause_unless_awaited(engine: &Engine, pause: Duration) {
    tokio::time::sleep(PUBLISH_INTERVAL_MIN).await;
    let is_awaited = |_: &u64| {
        let state = engine.applied.state();
        let unpublished = engine.published.revision() + 1..=state.revision;
        state.running.iter().map(|job| &state.jobs[job].record).any(|record| {
            let revision = || record.parameters.get("revision")?.as_u64();
            &*record.name == "config_wait" && revision().is_some_and(|it| unpublished.contains(&it))
        })
    };
    let mut jobs = engine.applied.watch_due_work_while_jobs_run();
    let rest = pause.saturating_sub(PUBLISH_INTERVAL_MIN);
    let _ = tokio::time::timeout(rest, jobs.wait_for(is_awaited)).await;
}

/// Returns the pause that is due before the next write.
async fn publish_cluster_yaml(
    engine: &Arc<Engine>,
    folder: &Path,
    state: Arc<State>,
    last: &mut Option<(u64, String)>,
    cache: &Arc<Mutex<ConfigYamlRenderCache>>,
) -> Duration {
    // If somebody has edited `cluster.yaml` by hand, save the edited file before it is overwritten.
    let file = folder.join(FILE);
    if !last.as_ref().is_some_and(|(_, text)| has_content(&file, text))
        && std::fs::read(&file).is_ok_and(|bytes| is_manually_edited(&bytes))
    {
        let (revision, text) =
            last.clone().unwrap_or_else(|| (state.revision, render_cluster_yaml(&state)));
        back_up_manual_edit(engine, folder, revision, &text);
    }
    let directory = folder.to_owned();
    let snapshot = state.clone();
    let cache = cache.clone();
    let written = tokio::task::spawn_blocking(move || {
        let work = pacing::Work::begin();
        (write_revision_files(&directory, &snapshot, &mut cache.lock()), work.pause())
    })
    .await;
    let Ok((written, pause)) = written else { return Duration::ZERO };
    match written {
        Ok(text) => {
            engine.published.set(state.revision);
            *last = Some((state.revision, text));
        }
        Err(error) => {
            engine.published.record_failure();
            tracing::error!(error = %report::chain(&error), "config not published");
        }
    }
    pause
}

/// Compares piece by piece, because a buffer for the whole file would cost more than its reading.
fn has_content(file: &Path, text: &str) -> bool {
    let Ok(mut file) = File::open(file) else { return false };
    let mut buffer = [0; 32 << 10];
    file.metadata().is_ok_and(|about| about.len() == text.len() as u64)
        && text.as_bytes().chunks(buffer.len()).all(|expected| {
            let piece = &mut buffer[..expected.len()];
            file.read_exact(piece).is_ok() && piece == expected
        })
}

/// Whether a published file was edited, which is the case if the checksum in its header does not
/// match its body.
fn is_manually_edited(file: &[u8]) -> bool {
    let text = String::from_utf8_lossy(file);
    let checksum = text.lines().take(6).find_map(|line| line.strip_prefix("# checksum: sha256:"));
    let header: usize =
        text.split_inclusive('\n').take_while(|line| line.starts_with('#')).map(str::len).sum();
    let body = text.get(header..).unwrap_or_default();
    checksum != Some(hex(&sha256(&[body.as_ref()])).as_str())
}

fn restore_file_if_edited(engine: &Arc<Engine>, folder: &Path, published: &str) {
    let file = folder.join(FILE);
    if has_content(&file, published) {
        return;
    }
    back_up_manual_edit(engine, folder, engine.published.revision(), published);
    if let Err(error) = durable_file::replace_atomically(&file, published.as_bytes(), 0o600) {
        tracing::error!(error = %report::chain(&error), "config not put back");
    }
}

fn back_up_manual_edit(engine: &Arc<Engine>, folder: &Path, revision: u64, published: &str) {
    let seconds = u64::try_from(crate::local::wall_clock::wall_now().0 / 1_000_000).unwrap_or(0);
    let backup = manual_edit_backup_path(folder, seconds);
    engine.metrics.hand_edits.inc();
    let renamed = std::fs::rename(folder.join(FILE), &backup);
    if let Err(error) = repair_revision_file(folder, &backup, (revision, published)) {
        tracing::warn!(%error, revision, "the numbered file may have the edit");
    }
    let name = backup.file_name().filter(|_| renamed.is_ok());
    let name = name.map(|name| name.to_string_lossy().into_owned());
    let paths =
        super::cluster_yaml_edit_diff::edited_config_paths(folder, &backup).unwrap_or_default();
    crate::background::node_anomaly_notices::report_manual_edit(engine, revision, name, paths);
    match renamed {
        Ok(()) => tracing::warn!(
            kept = %backup.display(), revision,
            "the published configuration was edited by hand; the edit is kept aside"
        ),
        Err(error) => tracing::warn!(%error, revision, "the published configuration is gone"),
    }
    if let Err(error) = prune_numbered_files(folder, "edited-") {
        tracing::warn!(error = %report::chain(&error), "cannot thin out edited files");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use tiebeam_core::{ConfigPath as Place, ConfigTree};
    use tiebeamd_store::durable_file::scratch::ScratchFolder;

    #[test]
    fn an_edit_is_kept_whatever_the_clock_said_before() {
        let folder = ScratchFolder::new();
        let keep = |seconds: u64| {
            let kept = manual_edit_backup_path(folder.path(), seconds);
            assert!(!kept.exists(), "{}", kept.display());
            std::fs::write(&kept, "a: 1").unwrap();
            prune_numbered_files(folder.path(), "edited-").unwrap();
            kept
        };
        // Edits within the same second get distinct names, too.
        (0..FILES_MAX).for_each(|_| drop(keep(4_000_000_000)));
        assert!(keep(1_800_000_000).exists());
        assert_eq!(list_numbered_files(folder.path(), "edited-").unwrap().len(), FILES_MAX);
    }

    #[test]
    fn an_edited_file_is_distinguished_from_a_published_one() {
        let published = render_cluster_yaml(&tiebeam_core::fixture::single_node_state());
        assert!(!is_manually_edited(published.as_bytes()));
        assert!(is_manually_edited(published.replacen("admin", "nimda", 1).as_bytes()));
        assert!(is_manually_edited(format!("{published}# mine\n").as_bytes()));
        assert!(is_manually_edited(b"") && is_manually_edited(b"a: 1\n"));
        let latin_1 = [published.as_bytes(), b"caf\xe9: 1\n"].concat();
        assert!(is_manually_edited(&latin_1), "an editor need not write UTF-8");
    }

    #[test]
    fn any_difference_of_a_large_file_is_found() {
        let folder = ScratchFolder::new();
        let (file, text) = (folder.path().join(FILE), "a: 1\n".repeat(20_000));
        assert!(!has_content(&file, &text));
        std::fs::write(&file, &text).unwrap();
        assert!(has_content(&file, &text));
        for other in [format!("{text}\n"), text[1..].to_owned(), format!("{}!", &text[..99_999])] {
            assert!(!has_content(&file, &other));
        }
    }

    #[test]
    fn cached_rendering_matches_rendering_in_one_pass() {
        let mut pieces = ConfigYamlRenderCache::default();
        let mut tree = ConfigTree::new();
        let mut check = |tree: &ConfigTree| {
            let whole = jobfile::yaml(&tree.root().to_redacted_value());
            assert_eq!(render_config_body(tree.root().as_map().unwrap(), &mut pieces), whole);
            pieces.children.len()
        };
        assert_eq!(check(&tree), 0);
        let lines = "first\n\n  indented\n\nlast\n";
        for (nth, value) in [
            json!({"on": {"yes": lines, "1": [[], {}, [1, {"a": lines}], "- x"]}, "~": null}),
            json!({"a: b": " led", "#": "trailing ", "empty": "", "e": {}, "l": []}),
            json!({"x".repeat(300): "long key", "": 1.5, "tab\there": "\t"}),
            json!({"deep": {"deeper": {"deepest": "two\nlines", "b": true}}, "q": "'\"\u{e9}"}),
            json!({"breaks": "a\nb\u{2028}c", "more": "a\nb\u{85}c\n\u{2029}d"}),
            json!("no map"),
            json!({}),
        ]
        .into_iter()
        .enumerate()
        {
            let mut value = value;
            if let Some(object) = value.as_object_mut() {
                // No name in a configuration is empty or holds a control character.
                object.retain(|name, _| !name.is_empty() && !name.chars().any(char::is_control));
            }
            let at = Place::parse(["app", "true", "a b"][nth % 3]).unwrap();
            tree = tree.set(&at, &value, nth as u64).unwrap();
            check(&tree);
        }
        let changed = tree.set(&Place::parse("app/deep").unwrap(), &json!(lines), 9).unwrap();
        check(&changed);
        let gone = changed.without_path(&Place::parse("app").unwrap(), 10).unwrap();
        assert_eq!(check(&gone), 2, "what is gone is forgotten");
    }

    #[test]
    fn fragments_of_large_maps_give_the_text_of_one_pass() {
        use serde_json::json;
        use tiebeam_core::config::{path::path, tree::ConfigTree};
        let host = json!({"motd": " a\n\nb\n", "ports": [1, {"a": []}], "none": {}});
        let hosts = Value::from_iter((0..900).map(|n| (format!("h {n}: x"), host.clone())));
        let flat = Value::from_iter((0..4000).map(|n| (n.to_string(), n)));
        assert!([&hosts, &flat].iter().all(|it| it.to_string().len() > FRAGMENT_BYTES_MAX));
        let mut tree = ConfigTree::new();
        let mut cache = ConfigYamlRenderCache::default();
        for value in [json!({"a": hosts, "k".repeat(200): hosts}), hosts, flat, host] {
            tree = tree.set(&path(&["app", "yes"]), &value, 1).unwrap();
            let body = render_config_body(tree.root().as_map().unwrap(), &mut cache);
            assert_eq!(body, jobfile::yaml(&tree.root().to_redacted_value()));
        }
    }
}
