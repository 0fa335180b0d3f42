//! Requests to a node's image store. They travel between two versions, so fields are only added,
//! each with a default.

use super::image::ImageFile;
use super::inventory::FirmwareItem;
use crate::address::Address;
use crate::probe_protocol::{BmcSystem, DeviceCredentials};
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
pub enum ImageRequest {
    /// Brings files in; the answer is [`ImportResult`].
    Load(Box<ImportRequest>),
    /// Checks the member's copy, and fetches one from another member if needed. The answer is
    /// whether the member serves BMCs.
    Keep(ImageFile),
    /// The answer is the `IP:PORT` at which this BMC reaches the member.
    Locate(Address),
    /// The answer is [`TransferState`] so far.
    Count(TransferAttempt),
    /// The same, and that answer stays true.
    Close(TransferAttempt),
}

/// One attempt of one job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferAttempt {
    /// The job's sequence number.
    pub job: u64,
    /// From 1.
    pub nth: u32,
}

/// The part of a file that a node served in one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TransferState {
    /// No byte.
    Nothing,
    /// Never the last byte.
    Part,
    /// The last byte too.
    Whole,
}

/// The recorded value that opens an attempt.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ImageOffer {
    /// The member that serves the file.
    pub node: u32,
    /// The node's address as the BMC reaches it.
    pub address: String,
    /// Proves that the master made the URL.
    pub code: String,
    pub file: ImageFile,
}

impl TransferAttempt {
    /// The key of the [`ImageOffer`].
    pub fn offer_key(self) -> String {
        format!("offer-{}", self.nth)
    }

    /// The key of the value that closes the attempt.
    pub fn closed_key(self) -> String {
        format!("closed-{}", self.nth)
    }

    /// The URL for the BMC. A name that is too long keeps its end.
    pub fn url(self, ImageOffer { address, code, file, .. }: &ImageOffer) -> String {
        let start = format!("http://{address}/i/{}/{}/{code}/", self.job, self.nth);
        let name = file.url_safe_name();
        let cut = (start.len() + name.len()).saturating_sub(URL_BYTES_MAX);
        start + name.get(cut..).unwrap_or_default()
    }

    /// The attempt and the code in the path of such a URL.
    pub fn parse(path: &str) -> Option<(TransferAttempt, &str)> {
        let ["", "i", job, nth, code, _] = path.split('/').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some((TransferAttempt { job: job.parse().ok()?, nth: nth.parse().ok()? }, code))
    }
}

/// An entry below `remote_volumes`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RemoteVolume {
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
    /// The server's CA certificate, PEM.
    pub authority: Option<String>,
}

/// The request to the process that imports files.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ImportRequest {
    /// A path, a URL, or a key in `bucket`.
    pub from: String,
    /// The volume of type s3 that has the files.
    pub bucket: Option<RemoteVolume>,
    /// The credential of that volume.
    pub logins: DeviceCredentials,
    /// Name and fields, if `from` is a bare file.
    pub bare: Option<(String, Value)>,
    /// The member's `images.folder`; added on that member.
    pub folder: Option<PathBuf>,
    /// The SHA-256 that the file `from` must have.
    pub sha256: Option<String>,
    /// The wanted part of a catalog. Without this, a load only says that it has found one.
    pub selection: Option<CatalogSelection>,
    /// Catalogs that were loaded before, in which a bare package is looked up.
    pub known_catalogs: Vec<String>,
}

/// The options that choose and fetch the packages of a catalog.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CatalogSelection {
    /// Each model among the registered machines, with the parts that any of them has.
    pub machines: Vec<(BmcSystem, Vec<FirmwareItem>)>,
    /// Patterns of further models, for which every package is wanted.
    pub models: Vec<String>,
    /// Whether every package is wanted.
    pub all: bool,
    /// Whether driver packs and diagnostics are wanted, too.
    pub tools: bool,
    /// Whether a missing file is fetched from the place that the catalog names.
    pub download: bool,
    /// Whether the packages are only listed.
    pub is_dry_run: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ImportResult {
    /// Name and fields of each image, with `file`.
    pub images: Vec<(String, Value)>,
    /// The reasons for refusals, by file.
    pub refused: BTreeMap<String, String>,
    /// Whether nothing was read, because there is a catalog and the order has no selection.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_selection: bool,
    /// Components of a catalog that were not selected; `None` without a catalog.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<u64>,
    /// The packages of a catalog that a dry run would load.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub listed: Vec<ListedPackage>,
}

/// A file in the output of a dry run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListedPackage {
    /// The name of its image.
    pub image: String,
    /// The file's name.
    pub file: String,
    /// The size.
    pub bytes: u64,
}
