//! Harmless and malicious modifications to a copy of a `jobs` directory.

use crate::e2e::incidents::IncidentRng;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use tiebeam_proto::jobfile::{self, JobFile};
use tiebeam_proto::{canonical, chain, proof};

const CHAIN: &str = "chain.jsonl";
const PROOF: &str = "proof.jsonl";

/// A modification's description, whether it is harmless, and the function that applies it.
type Change = (&'static str, bool, fn(&mut JobsDirCopy, &mut IncidentRng));

pub const CHANGES: [Change; 28] = [
    ("a record is erased whole, and its addendum stays", false, |folder, seed| {
        folder.edit(&seed.one_of(&folder.files_with("\naddenda:")), |file| {
            file.record = json!({"job": file.record["job"], "erased_by": "11.9999"});
        });
    }),
    ("a value of a record is edited", false, |folder, seed| {
        folder.edit(&folder.random_job(seed), |file| corrupt(&mut file.record, seed));
    }),
    ("a member of a record is removed", false, |folder, seed| {
        folder.edit(&folder.random_job(seed), |file| {
            let members = file.record.as_object_mut().expect("a map");
            let name = seed.one_of(&members.keys().cloned().collect::<Vec<_>>());
            members.remove(&name);
        });
    }),
    ("a member is added, or is there twice", false, |folder, seed| {
        let line = seed.one_of(&["approved: true\n", "user: mallory\n"]);
        folder.text(&folder.random_job(seed)).insert_str(0, line);
    }),
    ("an output is forged", false, |folder, seed| {
        let member = seed.one_of(&["output", "salt", "output_bytes"]);
        let path = seed.one_of(&folder.files_with(" salt: "));
        folder.forge(&path, |record| corrupt(&mut record["commands"][0][member], seed));
    }),
    ("an addendum is edited", false, |folder, seed| {
        let path = seed.one_of(&folder.files_with("\naddenda:"));
        folder.edit(&path, |file| corrupt(&mut file.addenda[0], seed));
    }),
    ("a record is forged", false, |folder, seed| {
        folder.forge(&folder.random_job(seed), |record| corrupt(record, seed));
    }),
    ("a record is forged with its digest", false, |folder, seed| {
        let path = folder.random_job(seed);
        let digest = |file: JobFile| proof::digest(&canonical::to_vec(&file.record));
        let old = digest(folder.parsed(&path));
        folder.forge(&path, |record| record["user"] = json!("mallory"));
        folder.replace(&chain::to_text(&old), &chain::to_text(&digest(folder.parsed(&path))));
    }),
    ("a record is forged, and the second chain begins behind it", false, |folder, seed| {
        let path = folder.random_job(seed);
        let index = folder.index(&path);
        folder.forge(&path, |record| drop(record.as_object_mut().expect("a map").remove("log")));
        folder.remove_jobs(|other| other < index);
        folder.keep_lines(&[PROOF], |other| other > index);
    }),
    ("two files are swapped", false, |folder, seed| {
        let one = folder.random_job(seed);
        let text = folder.0.remove(&one).expect("a file");
        let other = std::mem::replace(folder.text(&folder.random_job(seed)), text);
        folder.0.insert(one, other);
    }),
    ("a job is invented", false, |folder, seed| {
        let path = folder.random_job(seed);
        let mut other = folder.clone();
        other.forge(&path, |record| record["job"] = json!("11.9999"));
        folder.0.insert(path.with_file_name("11.9999.yaml"), other.0[&path].clone());
    }),
    ("a file is cut short", false, |folder, seed| {
        let text = folder.text(&folder.random_job(seed));
        text.truncate(text.floor_char_boundary(seed.below(text.len() - 2)));
    }),
    ("a hash in a line is edited", false, |folder, seed| {
        let nth = seed.below(2);
        let digit = seed.below(64);
        folder.edit_lines(seed, |lines, at| {
            let line = &mut lines[at];
            let at = line.match_indices("sha256:").nth(nth).expect("two hashes").0 + 7 + digit;
            let other = if &line[at..=at] == "0" { "1" } else { "0" };
            line.replace_range(at..=at, other);
        });
    }),
    ("a line is removed", false, |folder, seed| {
        folder.edit_lines(seed, |lines, at| drop(lines.remove(at)));
    }),
    ("a line is there twice", false, |folder, seed| {
        folder.edit_lines(seed, |lines, at| lines.insert(at, lines[at].clone()));
    }),
    ("two lines are swapped", false, |folder, seed| {
        folder.edit_lines(seed, |lines, at| lines.swap(at, at + 1));
    }),
    ("something else stands between the lines", false, |folder, seed| {
        let text = seed.one_of(&["{}", "", "nonsense"]);
        folder.edit_lines(seed, |lines, at| lines.insert(at, text.to_owned()));
    }),
    ("the end of one chain is cut off", false, |folder, seed| {
        let end = folder.index(&folder.random_job(seed)) + 1;
        folder.remove_jobs(|index| index >= end);
        folder.keep_lines(&[seed.one_of(&[CHAIN, PROOF])], |index| index < end);
    }),
    ("the end of everything is cut off", false, |folder, seed| {
        let end = folder.index(&folder.random_job(seed)) + 1;
        folder.remove_jobs(|index| index >= end);
        folder.keep_lines(&[CHAIN, PROOF], |index| index < end);
    }),
    ("one chain is removed", false, |folder, seed| {
        let name = seed.one_of(&[CHAIN, PROOF]);
        folder.0.retain(|path, _| !path.ends_with(name));
    }),
    ("the file of a job is removed", false, |folder, seed| {
        drop(folder.0.remove(&folder.random_job(seed)))
    }),
    ("the files of the oldest jobs are pruned", true, |folder, seed| {
        let last = folder.index(&folder.random_job(seed));
        folder.remove_jobs(|index| index <= last);
        folder.set_bound("files_from", last + 1);
    }),
    ("a record is erased whole", true, |folder, seed| {
        folder.edit(&folder.random_job(seed), |file| {
            file.record = json!({"job": file.record["job"], "erased_by": "11.9999"});
            file.addenda.clear();
        });
    }),
    ("the oldest records are given up", true, |folder, seed| {
        let last = folder.index(&folder.random_job(seed));
        folder.remove_jobs(|index| index <= last);
        folder.keep_lines(&[CHAIN, PROOF], |index| index > last);
    }),
    ("a file is spelt in another way", true, |folder, seed| {
        let other = seed.one_of(&["\n# a comment\nuser: ", "\n\nuser:   ", "\n\"user\": "]);
        let text = folder.text(&folder.random_job(seed));
        *text = text.replacen("\nuser: ", other, 1);
    }),
    ("a file is older than its addendum", true, |folder, seed| {
        folder.edit(&seed.one_of(&folder.files_with("\naddenda:")), |file| file.addenda.clear());
    }),
    ("lines lie in the folder of another day", true, |folder, seed| {
        let mut moved = Vec::new();
        let name = folder.edit_lines(seed, |lines, at| moved = lines.split_off(at));
        folder.0.insert(Path::new("2199/01/01").join(name), moved.join("\n") + "\n");
    }),
    ("an output is erased", true, |folder, seed| {
        folder.edit(&seed.one_of(&folder.files_with(" salt: ")), |file| {
            let members = ["result_desc", "result_output", "result_warnings", "salt"];
            erase(&mut file.record["result"], &members);
            // A command without output has no salt, and nothing to erase.
            if file.record.pointer("/commands/0/salt").is_some() {
                erase(&mut file.record["commands"][0], &["output", "output_sha256", "salt"]);
                assert!(!file.record.to_string().contains(r#""output""#), "a copy is left");
            }
        });
    }),
];

fn erase(part: &mut Value, names: &[&str]) {
    let part = part.as_object_mut().expect("a map");
    let gone: Map<_, _> = names.iter().filter_map(|name| part.remove_entry(*name)).collect();
    let seal = chain::to_text(&canonical::digest(&Value::Object(gone)));
    part.insert("erasable".to_owned(), json!(seal));
}

/// Modifies one randomly chosen leaf of `value`.
fn corrupt(value: &mut Value, seed: &mut IncidentRng) {
    match value {
        Value::Object(map) if !map.is_empty() => {
            let at = seed.below(map.len());
            corrupt(map.values_mut().nth(at).expect("a member"), seed);
        }
        Value::Array(items) if !items.is_empty() => {
            let at = seed.below(items.len());
            corrupt(&mut items[at], seed);
        }
        Value::String(text) => text.push(seed.one_of(&['x', ' ', '\n'])),
        other => *other = json!(other.to_string()),
    }
}

/// The contents of all files, keyed by path relative to `jobs`.
#[derive(Clone, PartialEq)]
pub struct JobsDirCopy(BTreeMap<PathBuf, String>);

impl JobsDirCopy {
    pub fn without_checkpoints(mut self) -> JobsDirCopy {
        self.0.retain(|path, _| !path.ends_with("checkpoints.jsonl"));
        self
    }

    /// Reads a `jobs` directory, skipping files that are deleted meanwhile.
    pub fn read(jobs: &Path) -> JobsDirCopy {
        let mut files = BTreeMap::new();
        let mut paths = vec![jobs.to_owned()];
        while let Some(path) = paths.pop() {
            if let Ok(entries) = std::fs::read_dir(&path) {
                paths.extend(entries.flatten().map(|entry| entry.path()));
            } else if let Ok(text) = std::fs::read_to_string(&path) {
                files.insert(path.strip_prefix(jobs).expect("it is below").to_owned(), text);
            }
        }
        JobsDirCopy(files)
    }

    pub fn write(&self, to: &Path) -> PathBuf {
        for (path, text) in &self.0 {
            let path = to.join(path);
            std::fs::create_dir_all(path.parent().expect("a day")).expect("a new folder");
            std::fs::write(path, text).expect("a new file");
        }
        to.to_owned()
    }

    /// The job files that contain `part`.
    pub fn files_with(&self, part: &str) -> Vec<PathBuf> {
        let paths = self.0.iter().filter(|(_, text)| text.contains(part)).map(|(path, _)| path);
        paths.filter(|path| path.extension().is_some_and(|end| end == "yaml")).cloned().collect()
    }

    /// Changes a record and recomputes its hash in the first chain. Deletes the next record's file,
    /// whose link would not match.
    pub fn forge(&mut self, path: &Path, change: impl FnOnce(&mut Value)) {
        self.edit(path, |file| change(&mut file.record));
        let JobFile { record, link, .. } = self.parsed(path);
        let link = link.expect("it is archived");
        let previous = chain::from_text(&link.previous).expect("a hash");
        let this = chain::hash(&previous, &canonical::to_vec(&record));
        self.replace(&link.this, &chain::to_text(&this));
        self.remove_jobs(|index| index == link.index + 1);
        // A careful forger makes the missing file look pruned.
        self.set_bound("files_from", link.index + 2);
    }

    /// Whether the bounds file covers every existing job file.
    pub fn has_current_bounds(&self) -> bool {
        let newest = self.files_with("").iter().map(|path| self.index(path)).max();
        self.bounds()["files_to"].as_u64() >= newest
    }

    fn bounds(&self) -> Value {
        let text = self.0.get(Path::new(jobfile::bounds::NAME));
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    fn set_bound(&mut self, name: &str, index: u64) {
        let mut bounds = self.bounds();
        bounds[name] = json!(index);
        self.0.insert(jobfile::bounds::NAME.into(), bounds.to_string());
    }

    fn random_job(&self, seed: &mut IncidentRng) -> PathBuf {
        seed.one_of(&self.files_with(""))
    }

    fn text(&mut self, path: &Path) -> &mut String {
        self.0.get_mut(path).expect("a file")
    }

    fn parsed(&self, path: &Path) -> JobFile {
        jobfile::parse(&self.0[path]).expect("a job file")
    }

    fn index(&self, path: &Path) -> u64 {
        self.parsed(path).link.expect("it is archived").index
    }

    fn edit(&mut self, path: &Path, change: impl FnOnce(&mut JobFile)) {
        let mut file = self.parsed(path);
        change(&mut file);
        *self.text(path) = jobfile::render(&file.record, &file.addenda, file.link.as_ref());
    }

    fn replace(&mut self, old: &str, new: &str) {
        self.0.values_mut().for_each(|text| *text = text.replace(old, new));
    }

    fn remove_jobs(&mut self, goes: impl Fn(u64) -> bool) {
        for path in self.files_with("") {
            if goes(self.index(&path)) {
                self.0.remove(&path);
            }
        }
    }

    fn keep_lines(&mut self, names: &[&str], stays: impl Fn(u64) -> bool) {
        let index = |line: &str| serde_json::from_str::<Value>(line).ok()?["index"].as_u64();
        for (path, text) in &mut self.0 {
            if names.iter().any(|name| path.ends_with(name)) {
                let lines = text.split_inclusive('\n');
                *text = lines.filter(|line| stays(index(line).expect("an index"))).collect();
            }
        }
    }

    /// Edits the longest file of a random chain at an inner line, and returns the file's name.
    fn edit_lines(
        &mut self,
        seed: &mut IncidentRng,
        change: impl FnOnce(&mut Vec<String>, usize),
    ) -> &'static str {
        let name = seed.one_of(&[CHAIN, PROOF]);
        let files = self.0.iter_mut().filter(|(path, _)| path.ends_with(name));
        let (_, text) = files.max_by_key(|(_, text)| text.len()).expect("lines");
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        let at = 1 + seed.below(lines.len() - 2);
        change(&mut lines, at);
        *text = lines.join("\n") + "\n";
        name
    }
}
