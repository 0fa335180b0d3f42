//! Requests to a node's firmware image store. Nodes of different versions exchange these requests,
//! so fields may only be added, each with a default.

use super::bmc_inventory::FirmwareInventoryItem;
use super::image::FirmwareImageFileInfo;
use crate::network_address::ValidatedNetworkAddress;
use crate::probe_protocol::{BmcComputerSystem, DeviceCredentials};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// The maximum size of an image file.
pub const FILE_BYTES_MAX: u64 = 1 << 30;
/// The timeout in seconds for an import, and for a copy between nodes.
pub const LOAD_S: u64 = 3600;
/// The maximum length of an image's download URL. Some BMCs reject longer URLs.
const URL_BYTES_MAX: usize = 128;

/// An idempotent request to one node's image store.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FirmwareImageStoreRequest {
    /// Imports files. The response is an [`FirmwareImportResult`].
    Load(Box<FirmwareImportRequest>),
    /// Verifies the node's copy of the image file, and fetches the file from another node if
    /// needed. The response says whether the node serves images to BMCs.
    Keep(FirmwareImageFileInfo),
    /// Returns the `IP:PORT` at which this BMC can reach the node.
    Locate(ValidatedNetworkAddress),
    /// Returns the current [`FirmwareTransferCompleteness`] of an attempt to transfer an image to a
    /// BMC.
    Count(FirmwareTransferAttemptId),
    /// Ends an attempt to transfer an image to a BMC, and returns its final transfer state.
    Close(FirmwareTransferAttemptId),
}

/// Identifies one attempt of a job to transfer an image to a BMC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirmwareTransferAttemptId {
    /// The job's sequence number.
    pub job: u64,
    /// The attempt's number, starting at 1.
    pub nth: u32,
}

/// The amount of an image file that a node sent to the BMC in one transfer attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FirmwareTransferCompleteness {
    /// No bytes were served.
    Nothing,
    /// Some bytes were served, but not the last one.
    Part,
    /// The last byte was served.
    Whole,
}

/// The parts of an image's download URL for a BMC. A job starts a transfer attempt by recording
/// this value in the log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FirmwareDownloadUrlParts {
    /// The member that serves the file.
    pub node: u32,
    /// The node's address as the BMC reaches it.
    pub address: String,
    /// The authentication code that proves that the master issued the URL.
    pub code: String,
    pub file: FirmwareImageFileInfo,
}

impl FirmwareTransferAttemptId {
    /// The key under which the job records this attempt's [`FirmwareDownloadUrlParts`].
    pub fn download_url_memo_key(self) -> String {
        format!("offer-{}", self.nth)
    }

    /// The key under which the job records that this transfer attempt is closed.
    pub fn transfer_closed_memo_key(self) -> String {
        format!("closed-{}", self.nth)
    }

    /// The download URL for the BMC. An overlong file name is truncated at its start.
    pub fn download_url(
        self,
        FirmwareDownloadUrlParts { address, code, file, .. }: &FirmwareDownloadUrlParts,
    ) -> String {
        let start = format!("http://{address}/i/{}/{}/{code}/", self.job, self.nth);
        let name = file.url_safe_name();
        let cut = (start.len() + name.len()).saturating_sub(URL_BYTES_MAX);
        start + name.get(cut..).unwrap_or_default()
    }

    /// Parses the path of a download URL into the attempt and the authentication code.
    pub fn parse_download_path(path: &str) -> Option<(FirmwareTransferAttemptId, &str)> {
        let ["", "i", job, nth, code, _] = path.split('/').collect::<Vec<_>>()[..] else {
            return None;
        };
        Some((FirmwareTransferAttemptId { job: job.parse().ok()?, nth: nth.parse().ok()? }, code))
    }
}

/// A directory or S3 bucket, as stored under `remote_volumes` in the configuration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RemoteVolumeConfig {
    /// The volume's numeric id, as used by the legacy ConfD API.
    pub id: u32,
    /// `file` or `s3`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The location of the directory or bucket.
    pub url: String,
    /// The name of the credential that holds the S3 access key and secret.
    pub credential: Option<String>,
    /// The S3 region, for signing requests.
    pub region: Option<String>,
    /// The server's CA certificate, PEM.
    pub authority: Option<String>,
    /// Whether the volume has a `passphrase`, which is sealed beside these fields.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub encrypted: bool,
}

/// The region that a URL of Amazon's S3 names, such as `https://BUCKET.s3.eu-west-1.amazonaws.com`.
pub fn region_in_url(url: &str) -> Option<&str> {
    let host = url.split_once("://")?.1.split(['/', ':']).next()?;
    let endpoint = host.trim_end_matches(".cn").strip_suffix(".amazonaws.com")?;
    let label = endpoint.trim_end_matches(".vpce").rsplit('.').next()?;
    let region = label.trim_start_matches("s3-");
    (region.split('-').count() >= 3).then_some(region)
}

/// The request to the process that imports files.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FirmwareImportRequest {
    /// A path, a URL, or a key in `bucket`.
    pub from: String,
    /// The volume of type s3 that has the files.
    pub bucket: Option<RemoteVolumeConfig>,
    /// The access key with which the S3 bucket is read.
    pub logins: DeviceCredentials,
    /// The image's name and fields, if `from` is a single file without metadata.
    pub bare: Option<(String, Value)>,
    /// The directory from which images may be loaded. The importing node fills in this field from
    /// its `images.folder` setting.
    pub folder: Option<PathBuf>,
    /// The SHA-256 that the file `from` must have.
    pub sha256: Option<String>,
    /// The packages to import from a catalog. If unset, the import only reports that it found a
    /// catalog.
    pub selection: Option<DellCatalogImportOptions>,
    /// Previously imported catalogs, used to look up the metadata of a single package.
    pub known_catalogs: Vec<String>,
}

/// The options that choose and fetch the packages of a catalog.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DellCatalogImportOptions {
    /// Each model among the registered machines, with all firmware components found on machines of
    /// that model.
    pub machines: Vec<(BmcComputerSystem, Vec<FirmwareInventoryItem>)>,
    /// Patterns of additional machine models, for which every package is imported.
    pub models: Vec<String>,
    /// Whether to import every package in the catalog.
    pub all: bool,
    /// Whether to import driver packs and diagnostics too.
    pub tools: bool,
    /// Whether a missing file is downloaded from the location that the catalog specifies.
    pub download: bool,
    /// Whether the packages are only listed.
    pub is_dry_run: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FirmwareImportResult {
    /// The name and fields of each imported image, including the field `file`.
    pub images: Vec<(String, Value)>,
    /// The positions in `images` of those whose description gives no name.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unnamed: BTreeSet<usize>,
    /// What to try if no image was found.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
    /// The reason why each rejected file was not imported, by file name.
    pub refused: BTreeMap<String, String>,
    /// Whether nothing was imported, because the source is a catalog and the request has no
    /// selection.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_selection: bool,
    /// The number of files that describe no firmware, and of a catalog's components that were not
    /// selected. A catalog and a yum repository always have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<u64>,
    /// The packages of a catalog that a dry run would load.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub listed: Vec<FirmwareImportPreviewEntry>,
    /// Each warning, with the images that it is about.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub warnings: BTreeMap<String, BTreeSet<String>>,
}

impl FirmwareImportResult {
    /// Adds warnings about one image. They may quote a foreign file.
    pub fn warn(&mut self, image: &str, warnings: impl IntoIterator<Item = String>) {
        for text in warnings {
            let text = crate::check::printable_chars(&text).take(1000).collect();
            self.warnings.entry(text).or_default().insert(image.to_owned());
        }
    }
}

/// A file in the output of a dry run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FirmwareImportPreviewEntry {
    /// The name of the firmware image that the package would create.
    pub image: String,
    /// The file's name.
    pub file: String,
    pub bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amazons_urls_name_their_region() {
        for (url, region) in [
            ("https://b.s3.eu-west-1.amazonaws.com", Some("eu-west-1")),
            ("https://s3.dualstack.ap-south-1.amazonaws.com:443/b", Some("ap-south-1")),
            ("https://b.s3-us-gov-west-1.amazonaws.com/", Some("us-gov-west-1")),
            ("https://b.s3.cn-north-1.amazonaws.com.cn", Some("cn-north-1")),
            ("https://bucket.vpce-1a.s3.us-west-2.vpce.amazonaws.com/b", Some("us-west-2")),
            ("https://my-bucket-1.s3.amazonaws.com", None),
            ("https://b.s3-external-1.amazonaws.com", None),
            ("https://s3.example.com/s3.eu-west-1.amazonaws.com", None),
        ] {
            assert_eq!(region_in_url(url), region, "{url}");
        }
    }
}
