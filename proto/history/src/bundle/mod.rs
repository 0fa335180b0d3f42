//! A support bundle: an export without gaps, which can be verified and read without a cluster.
//!
//! The first line is a [`BundleHeader`]. One line for each record follows. The last line has the
//! checkpoints that a verifier needs. `daemon/docs/evidence.md` specifies the format.

#[cfg(test)]
mod tests;
mod verify;

pub use verify::{BundleProblem, BundleReport, verify_bundle};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_proto::checkpoint::SignedCheckpoint;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::Names;
use tiebeam_proto::{canonical, chain};

/// The format that this version writes and reads.
pub const FORMAT: u32 = 1;

/// The first line of a support bundle, which identifies the cluster and the range of records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BundleHeader {
    /// The cluster's id.
    pub cluster: String,
    /// The names of the members when the bundle was made.
    pub nodes: Names,
    /// The time at which each of those members joined.
    #[serde(default)]
    pub joined: BTreeMap<u32, Time>,
    /// The first record.
    pub from: u64,
    /// The last record.
    pub to: u64,
    /// The hash that precedes record `from` in the second hash chain, which covers record digests.
    pub previous: String,
}

impl BundleHeader {
    /// The line, including its newline.
    pub fn to_line(&self) -> String {
        let mut line = json!(self);
        line["type"] = json!("bundle");
        line["format"] = json!(FORMAT);
        line["digest"] = json!(header_digest(&line));
        format!("{line}\n")
    }

    /// Reads the first line. The error says what is wrong with it.
    fn parse(line: &[u8]) -> Result<BundleHeader, String> {
        let mut line: Value = serde_json::from_slice(line).unwrap_or_default();
        if line["type"] != "bundle" {
            return Err("it is no bundle; `tiebeam history export --bundle` makes one".to_owned());
        }
        if line["format"] != FORMAT {
            let format = &line["format"];
            return Err(format!("it has format {format}, and this version reads {FORMAT} only"));
        }
        let digest = line.as_object_mut().and_then(|members| members.remove("digest"));
        let is_intact = digest.is_some_and(|digest| digest == header_digest(&line));
        let header = serde_json::from_value(line).ok().filter(|_| is_intact);
        header.ok_or_else(|| "the first line was edited".to_owned())
    }
}

/// Computes the digest of the header line without its `digest` field. The digest detects corruption
/// and careless edits. It does not prevent forgery, because no signed checkpoint covers the node
/// names and a forger can recompute the digest.
fn header_digest(line: &Value) -> String {
    chain::to_text(&canonical::digest(line))
}

/// The last line of a support bundle, which holds the signed checkpoints.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct BundleTrailer {
    #[serde(rename = "type")]
    kind: BundleTrailerTypeTag,
    checkpoints: Vec<SignedCheckpoint>,
}

#[derive(Serialize, Deserialize)]
enum BundleTrailerTypeTag {
    #[serde(rename = "checkpoints")]
    Checkpoints,
}

/// Selects which of the history's checkpoints go into a bundle's last line. A verifier needs the
/// oldest checkpoint, each one that changed the voters, the one that signs the bundle's last
/// record, and the newest.
#[derive(Debug)]
pub struct BundleCheckpointSelector {
    last_record: u64,
    selected: BTreeMap<u64, SignedCheckpoint>,
    /// The checkpoint that was added last.
    later: Option<SignedCheckpoint>,
}

impl BundleCheckpointSelector {
    /// `last_record` is the bundle's last record.
    pub fn new(last_record: u64) -> BundleCheckpointSelector {
        BundleCheckpointSelector { last_record, selected: BTreeMap::new(), later: None }
    }

    /// Considers one checkpoint for the selection. Checkpoints must be added from the newest to the
    /// oldest.
    pub fn add_older(&mut self, signed: SignedCheckpoint) {
        if self.later.is_none() || signed.checkpoint.index == self.last_record {
            self.selected.insert(signed.checkpoint.index, signed.clone());
        }
        let voters = &signed.checkpoint.voters;
        if let Some(change) = self.later.take().filter(|one| one.checkpoint.voters != *voters) {
            self.selected.insert(change.checkpoint.index, change);
        }
        self.later = Some(signed);
    }

    /// The line, including its newline.
    pub fn into_line(mut self) -> String {
        self.selected.extend(self.later.map(|oldest| (oldest.checkpoint.index, oldest)));
        let checkpoints = self.selected.into_values().collect();
        format!(
            "{}\n",
            json!(BundleTrailer { kind: BundleTrailerTypeTag::Checkpoints, checkpoints })
        )
    }
}
