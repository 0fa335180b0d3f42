//! What jobs ask of a member's store of image files. These types travel between members of two
//! versions, so fields are only added, each with a default.

use super::image::File;
use crate::address::Address;
use crate::order::Logins;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The largest file.
pub const FILE_BYTES_MAX: u64 = 1 << 30;
/// Seconds for a load, and for a copy between members.
pub const LOAD_S: u64 = 3600;
/// Some BMCs take no longer address.
const URL_BYTES_MAX: usize = 128;

/// A request to one member. Each can be repeated without harm.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Errand {
    /// Brings files in; the answer is [`Loaded`].
    Load(Box<Load>),
    /// Checks the member's copy, and fetches one from another member if needed. The answer is
    /// whether the member serves BMCs.
    Keep(File),
    /// The answer is the `IP:PORT` at which this BMC reaches the member.
    Locate(Address),
    /// The answer is [`Given`] so far.
    Count(Attempt),
    /// The same, and that answer stays true.
    Close(Attempt),
}

/// One attempt of one job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The job's sequence number.
    pub job: u64,
    /// From 1.
    pub nth: u32,
}

/// How much of a file a member gave out in one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Given {
    /// No byte.
    Nothing,
    /// Never the last byte.
    Part,
    /// The last byte too.
    Whole,
}

/// The recorded value that opens an attempt.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Offer {
    /// The member that serves the file.
    pub node: u32,
    /// Where the BMC reaches that member.
    pub address: String,
    /// Proves that the master made the URL.
    pub code: String,
    /// What is served.
    pub file: File,
}

impl Attempt {
    /// The key of the [`Offer`].
    pub fn offer_key(self) -> String {
        format!("offer-{}", self.nth)
    }

    /// The key of the value that closes the attempt.
    pub fn closed_key(self) -> String {
        format!("closed-{}", self.nth)
    }

    /// The URL for the BMC. A name that is too long keeps its end.
    pub fn url(self, Offer { address, code, file, .. }: &Offer) -> String {
        let start = format!("http://{address}/i/{}/{}/{code}/", self.job, self.nth);
        let name = file.plain_name();
        let cut = (start.len() + name.len()).saturating_sub(URL_BYTES_MAX);
        start + name.get(cut..).unwrap_or_default()
    }

    /// The attempt and the code in the path of such a URL.
    pub fn parse(path: &str) -> Option<(Attempt, &str)> {
        let ["", "i", job, nth, code, _] = path.split('/').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some((Attempt { job: job.parse().ok()?, nth: nth.parse().ok()? }, code))
    }
}

/// An entry below `remote_volumes`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Volume {
    /// ConfD's number.
    pub id: u32,
    /// `file` or `s3`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The folder or the bucket.
    pub url: String,
    /// The name of the access key and its secret.
    pub credential: Option<String>,
    /// For signatures.
    pub region: Option<String>,
    /// Who vouches for the server, PEM.
    pub authority: Option<String>,
}

/// The order for the process that brings files in.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Load {
    /// A path, a URL, or a key in `bucket`.
    pub from: String,
    /// The volume of type s3 that has the files.
    pub bucket: Option<Volume>,
    /// The credential of that volume.
    pub logins: Logins,
    /// Name and fields, if `from` is a bare file.
    pub bare: Option<(String, Value)>,
    /// The member's `images.folder`; added on that member.
    pub folder: Option<PathBuf>,
}

/// What a load brought.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Loaded {
    /// Name and fields of each image, with `file`.
    pub images: Vec<(String, Value)>,
    /// Why, by file.
    pub refused: BTreeMap<String, String>,
}
