//! The last confirmed answer to each read, in memory and perhaps in one private file each.

use super::{Answer, warn};
use crate::private_file;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, StatusCode};
use hyper::body::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{Error, Result};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tiebeam_proto::keys::LOCK_KEY_HEADER;
use tokio::time::Instant;

const HEADER: &str = "tiebeam agent cache 1\n";
const BYTES_MAX: usize = 64 << 20;
/// Even an empty answer takes a block of the disk.
const ENTRY_BYTES: usize = 4096;
/// A hung disk must not hold up answers.
const WRITE_WAIT: Duration = Duration::from_secs(1);
/// A file's time of modification is its last confirmation, to within this much.
const TOUCH_INTERVAL: Duration = Duration::from_secs(1);
const INDEX: &str = "x-consul-index";
const KNOWN_LEADER: &str = "x-consul-knownleader";

pub(super) fn index_of(headers: &HeaderMap) -> Option<u64> {
    headers.get(INDEX)?.to_str().ok()?.parse().ok()
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Stored<Body> {
    status: u16,
    content_type: Option<String>,
    index: Option<u64>,
    body: Body,
}

impl<Body> Stored<Body> {
    fn with<Other>(self, body: Other) -> Stored<Other> {
        Stored { status: self.status, content_type: self.content_type, index: self.index, body }
    }
}

struct Entry {
    /// `None` after a refusal, which a slower answer must not undo.
    answer: Option<Stored<Bytes>>,
    /// A read that was sent later has a newer answer, whatever its index.
    received: Instant,
    confirmed: SystemTime,
    used: Instant,
    /// Counts the changes of `answer`.
    version: u64,
    /// The version and the time that the file has.
    saved: (u64, SystemTime),
}

impl Entry {
    fn new(answer: Option<Stored<Bytes>>, confirmed: SystemTime) -> Entry {
        let now = Instant::now();
        Entry { answer, received: now, confirmed, used: now, version: 0, saved: (0, confirmed) }
    }

    fn follows(&self, old: &Entry) -> bool {
        self.answer
            .as_ref()
            .zip(old.answer.as_ref())
            .is_some_and(|(new, old)| new.index >= old.index)
    }

    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.answer.as_ref().map_or(0, |it| it.body.len())
    }
}

#[derive(Default)]
struct Entries {
    /// By the name of the file.
    all: HashMap<String, Entry>,
    bytes: usize,
}

impl Entries {
    fn insert(&mut self, name: String, entry: Entry) {
        self.bytes += entry.bytes();
        self.bytes -= self.all.insert(name, entry).map_or(0, |old| old.bytes());
    }

    /// Frees a sixteenth at once, because it sorts all entries. Returns the names that it drops.
    fn make_room(&mut self, bytes_max: usize) -> Vec<String> {
        let mut dropped = Vec::new();
        if self.bytes > bytes_max {
            let mut names = Vec::from_iter(
                self.all.iter().map(|(name, it)| (it.used, it.confirmed, name.clone())),
            );
            names.sort_unstable_by(|a, b| b.cmp(a));
            while let Some((.., name)) =
                names.pop().filter(|_| self.bytes > bytes_max - bytes_max / 16)
            {
                self.bytes -= self.all.remove(&name).map_or(0, |it| it.bytes());
                dropped.push(name);
            }
        }
        dropped
    }
}

struct Folder {
    path: PathBuf,
    /// Its lock keeps a second agent out, and the mutex keeps writes in order.
    lock: tokio::sync::Mutex<File>,
}

pub(super) struct Cache {
    entries: Arc<Mutex<Entries>>,
    folder: Option<Arc<Folder>>,
}

fn file_name(key: &str) -> String {
    Sha256::digest(key).iter().map(|byte| format!("{byte:02x}")).collect()
}

fn load(file: &Path) -> Option<Entry> {
    let (text, is_private) = private_file::read(file, HEADER).ok()?;
    let stored = serde_json::from_str::<Stored<String>>(&text).ok().filter(|_| is_private)?;
    let body = STANDARD.decode(&stored.body).ok()?;
    Some(Entry::new(Some(stored.with(body.into())), file.metadata().ok()?.modified().ok()?))
}

impl Folder {
    fn open(path: PathBuf, entries: &mut Entries) -> Result<Folder> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        let lock = File::open(&path)?;
        if !private_file::is_private(&lock.metadata()?) {
            return Err(Error::other("another user can write it"));
        }
        // An entry that a refusal cannot delete would outlive its token.
        rustix::fs::access(&path, rustix::fs::Access::WRITE_OK)?;
        lock.try_lock().map_err(|_| Error::other("another agent uses it"))?;
        for file in path.read_dir()? {
            let file = file?.path();
            let name = file.file_stem().unwrap_or_default().to_string_lossy();
            if name.len() == 2 * Sha256::output_size()
                && name.bytes().all(|it| it.is_ascii_hexdigit())
            {
                // An extension marks what an interrupted write has left.
                match load(&file).filter(|_| file.extension().is_none()) {
                    Some(entry) => entries.insert(name.into_owned(), entry),
                    None => fs::remove_file(&file)?,
                }
            }
        }
        Ok(Folder { path, lock: lock.into() })
    }

    /// A file that cannot be replaced goes, because it has an older answer than a caller has seen.
    fn write(&self, name: &str, answer: Option<Stored<Bytes>>) {
        let file = self.path.join(name);
        let written = answer.map(|answer| {
            let body = STANDARD.encode(&answer.body);
            private_file::write(
                &file,
                &format!("{HEADER}{}", serde_json::to_string(&answer.with(body))?),
            )
        });
        if let Some(Err(error)) = &written {
            warn(format!("cannot write the cache {}: {error}", self.path.display()));
        }
        if !matches!(written, Some(Ok(()))) {
            let _ = fs::remove_file(file);
        }
        // Otherwise a power cut could bring the old file back.
        let _ = File::open(&self.path).and_then(|folder| folder.sync_all());
    }

    /// Brings a file up to date with its entry.
    async fn save(self: Arc<Self>, entries: Arc<Mutex<Entries>>, name: String) {
        let _turn = self.lock.lock().await;
        let entry = entries
            .lock()
            .all
            .get(&name)
            .map(|it| (it.answer.clone(), it.saved, (it.version, it.confirmed)));
        let (folder, file) = (self.clone(), name.clone());
        let Some((answer, saved, new)) = entry else {
            return drop(tokio::task::spawn_blocking(move || folder.write(&file, None)).await);
        };
        let _ = tokio::task::spawn_blocking(move || match saved.0 == new.0 {
            true => drop(File::open(folder.path.join(file)).and_then(|it| it.set_modified(new.1))),
            false => folder.write(&file, answer),
        })
        .await;
        entries.lock().all.entry(name).and_modify(|it| it.saved = new);
    }
}

impl Cache {
    pub fn open(path: Option<PathBuf>) -> Result<Cache> {
        let mut entries = Entries::default();
        let folder = path.map(|path| Folder::open(path, &mut entries)).transpose()?;
        Ok(Cache { entries: Arc::new(entries.into()), folder: folder.map(Arc::new) })
    }

    pub fn clear(&self) {
        for name in std::mem::take(&mut *self.entries.lock()).all.into_keys() {
            self.folder.clone().map(|folder| tokio::spawn(folder.save(self.entries.clone(), name)));
        }
    }

    /// The entry as a stale answer.
    pub fn answer(&self, key: &str) -> Option<Answer> {
        let mut entries = self.entries.lock();
        let entry = entries.all.get_mut(&file_name(key))?;
        entry.used = Instant::now();
        let Stored { status, content_type, index, body } = entry.answer.clone()?;
        let age_ms = entry.confirmed.elapsed().unwrap_or_default().as_millis() as u64;
        let mut answer = http::Response::builder().status(status).header(KNOWN_LEADER, "false");
        let headers = answer.headers_mut()?;
        headers.insert("x-consul-lastcontact", age_ms.into());
        headers.extend(index.map(|it| (http::HeaderName::from_static(INDEX), it.into())));
        headers.extend(content_type.and_then(|it| Some((CONTENT_TYPE, it.try_into().ok()?))));
        answer.body(body).ok()
    }

    /// Takes note of a node's answer to a read that was `sent` then. A changed one is on disk when
    /// this returns, so that a restart cannot turn a value back.
    pub async fn keep(&self, key: &str, answer: &Answer, sent: Instant) {
        let (name, headers, status) = (file_name(key), answer.headers(), answer.status());
        let stored = match status {
            _ if headers.get(KNOWN_LEADER).is_some_and(|it| it == "false") => return,
            StatusCode::TOO_MANY_REQUESTS => return,
            StatusCode::OK | StatusCode::NOT_FOUND if !headers.contains_key(LOCK_KEY_HEADER) => {
                let content_type = headers.get(CONTENT_TYPE).and_then(|it| it.to_str().ok());
                let (content_type, body) = (content_type.map(str::to_owned), answer.body().clone());
                Some(Stored {
                    status: status.as_u16(),
                    content_type,
                    index: index_of(headers),
                    body,
                })
            }
            _ => None,
        };
        let (is_unsaved, is_untouched, dropped) = {
            let mut entries = self.entries.lock();
            let mut entry = Entry::new(stored, SystemTime::now());
            match entries.all.get(&name) {
                Some(old)
                    if entry.answer.is_some() && sent < old.received && !entry.follows(old) =>
                {
                    entry = Entry { answer: old.answer.clone(), used: entry.used, ..*old };
                }
                Some(old) => {
                    entry.version = old.version + u64::from(old.answer != entry.answer);
                    entry.saved = old.saved;
                }
                None => entry.version = u64::from(entry.answer.is_some()),
            }
            let is_unsaved = entry.version != entry.saved.0;
            let is_untouched = entry.saved.1.elapsed().is_ok_and(|it| it > TOUCH_INTERVAL);
            if is_untouched {
                entry.saved.1 = SystemTime::now();
            }
            entries.insert(name.clone(), entry);
            (is_unsaved, is_untouched, entries.make_room(BYTES_MAX))
        };
        let Some(folder) = &self.folder else { return };
        let save = |name| tokio::spawn(folder.clone().save(self.entries.clone(), name));
        let saving = (is_unsaved || is_untouched).then(|| save(name));
        dropped.into_iter().for_each(|name| drop(save(name)));
        if let Some(saving) = saving.filter(|_| is_unsaved) {
            let _ = tokio::time::timeout(WRITE_WAIT, saving).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16, index: u64) -> Answer {
        let answer = http::Response::builder().status(status).header(INDEX, index);
        answer.body(index.to_string().into()).unwrap()
    }

    #[tokio::test]
    async fn only_a_newer_answer_replaces_an_entry() {
        let folder = tempfile::tempdir().unwrap();
        let open = || Cache::open(Some(folder.path().join("cache"))).unwrap();
        for (answers, expected) in [
            (&[(200, 5, false), (200, 4, true)][..], Some("5")),
            (&[(200, 5, false), (200, 6, true)], Some("6")),
            (&[(200, 5, false), (404, 4, false)], Some("4")),
            (&[(200, 5, false), (403, 0, true), (200, 6, true)], None),
            (&[(403, 0, false), (200, 6, false)], Some("6")),
        ] {
            let (cache, begun, key) = (open(), Instant::now(), format!("{answers:?}"));
            for (status, index, is_slow) in answers {
                let sent = if *is_slow { begun } else { Instant::now() };
                cache.keep(&key, &answer(*status, *index), sent).await;
            }
            drop(cache);
            assert_eq!(
                open().answer(&key).map(Answer::into_body),
                expected.map(Bytes::from),
                "{key}"
            );
        }
    }

    #[test]
    fn the_least_recently_used_entries_go() {
        let mut entries = Entries::default();
        for name in ["a", "b", "c", "a"] {
            entries.insert(name.to_owned(), Entry::new(None, SystemTime::now()));
        }
        assert!(entries.make_room(3 * ENTRY_BYTES).is_empty());
        assert_eq!(entries.make_room(3 * ENTRY_BYTES - 1), ["b"]);
    }
}
