//! A firmware image: one file and its metadata.
//! `daemon/docs/firmware-reference.md` has the fields.

use super::bmc_inventory::FirmwareInventoryItem;
use super::compatibility::FirmwareMatchPatterns;
use super::version_ordering::{FirmwareVersionSortKey, is_at_least};
use crate::config::deserialize_fields;
use crate::selector;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use tiebeam_core::ConfigTree;
use tiebeam_proto::RpcError;
use tiebeam_proto::time::Time;

/// The tag of images and updates that specify no tag.
pub const DEFAULT_TAG: &str = "default";

/// JSON pointers to the image fields whose values must be strings.
pub const STRING_FIELDS: [&str; 7] =
    ["/fits", "/needs/from", "/needs/power", "/needs/versions", "/order", "/tags", "/version"];

/// Images by name.
pub type FirmwareImagesByName = BTreeMap<String, FirmwareImageMetadata>;

/// A firmware image's metadata, as stored under `firmware/images` in the configuration.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FirmwareImageMetadata {
    pub bmc_keeps_previous: bool,
    pub catalog: Option<String>,
    compare: FirmwareVersionCompareMode,
    pub component: FirmwareComponentKind,
    pub evacuate: Option<bool>,
    pub file: FirmwareImageFileInfo,
    pub fits: FirmwareMatchPatterns,
    pub needs: FirmwareUpdatePreconditions,
    order: Option<String>,
    released: Option<String>,
    pub restart: Option<FirmwareRestartKind>,
    pub restart_if_staged: bool,
    pub settle_s: u16,
    tags: Vec<String>,
    pub version: String,
    pub wait_s: u16,
}

/// The method for comparing a device's firmware version with an image's version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum FirmwareVersionCompareMode {
    /// Compares the entire version strings.
    #[default]
    Text,
    /// Compares only the first dotted number in each version string, if both strings have one.
    Number,
}

/// Kinds of firmware components, in the order in which they are updated on a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FirmwareComponentKind {
    Bmc,
    Bios,
    Cpld,
    Raid,
    Nic,
    Backplane,
    Psu,
    #[default]
    Other,
}

/// The restart that activates written firmware.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FirmwareRestartKind {
    /// No restart is needed.
    None,
    /// A restart of the BMC.
    Bmc,
    /// Any restart of the machine.
    Host,
    /// A power cycle of the machine.
    Cold,
    /// A power cycle at the PDU outlets.
    Outlet,
}

/// The name, size and checksum of an image's file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirmwareImageFileInfo {
    /// The vendor's file name. Some BMCs depend on its extension.
    pub name: String,
    pub bytes: u64,
    /// The file's SHA-256, in hex.
    pub sha256: String,
}

impl FirmwareImageFileInfo {
    /// The file name, with `_` in place of characters that are unsafe in a URL or a header.
    pub fn url_safe_name(&self) -> String {
        self.name.replace(|c: char| !c.is_ascii_alphanumeric() && !".-".contains(c), "_")
    }
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FirmwareUpdatePreconditions {
    /// The power states that allow the update; empty for any.
    pub power: Vec<String>,
    /// The oldest version that can be updated directly to this image.
    pub from: Option<String>,
    /// The oldest version that other firmware of the machine must have, by its software id.
    pub versions: BTreeMap<String, String>,
}

impl FirmwareUpdatePreconditions {
    /// Names the firmware among `items` that must be updated first.
    pub fn unmet_prerequisite(&self, items: &[FirmwareInventoryItem]) -> Option<String> {
        items.iter().find_map(|item| {
            let minimum = item.software_ids().find_map(|id| self.versions.get(id))?;
            let FirmwareInventoryItem { target, version, .. } = item;
            (!is_at_least(version, minimum)).then(|| {
                format!("{target} runs {version}; update it to {minimum} first (needs.versions)")
            })
        })
    }
}

/// Reads all firmware images from the configuration.
pub fn images_from_config(config: &ConfigTree) -> FirmwareImagesByName {
    config.parse_children(&["firmware", "images"]).collect()
}

/// Whether any pattern matches `text`, ignoring case and surrounding whitespace.
pub fn matches_any_pattern(patterns: &[String], text: &str) -> bool {
    let plain = |text: &str| text.trim().to_lowercase();
    patterns.iter().any(|pattern| selector::glob_matches(&plain(pattern), &plain(text)))
}

impl FirmwareImageMetadata {
    /// Parses and validates an image's fields.
    ///
    /// # Errors
    /// Returns an error that names the invalid field.
    pub fn parse(fields: &Value) -> Result<FirmwareImageMetadata, RpcError> {
        let is_number = |at: &&str| fields.pointer(&format!("/{at}")).is_some_and(Value::is_number);
        if let Some(field) = ["version", "order", "needs/from"].into_iter().find(is_number) {
            return Err(RpcError::invalid(field, "put it in quotes: as a number, 1.10 is 1.1"));
        }
        let image: FirmwareImageMetadata = deserialize_fields(fields)?;
        let needs = &image.needs;
        let is_ordered = |text: &Option<String>| {
            text.iter().all(|text| FirmwareVersionSortKey::parse(text).is_some())
        };
        let rules = [
            (!image.version.trim_matches([' ', '*']).is_empty(), "version", "it is missing"),
            (
                image.fits.identifies_target_hardware(),
                "fits",
                "give `ids`, or `targets` and `models`",
            ),
            (is_ordered(&image.order), "order", "give a dotted number such as 1.15.2"),
            (
                image.released.is_some() == image.release_time().is_some(),
                "released",
                "give a time with its zone",
            ),
            (is_ordered(&needs.from), "needs", "`from` is a dotted number such as 1.8.0"),
            (needs.power.iter().all(|p| p == "on" || p == "off"), "needs", "`power` has on, off"),
        ];
        let broken = rules.into_iter().find(|(holds, ..)| !holds);
        broken.map_or(Ok(image), |(_, field, why)| Err(RpcError::invalid(field, why)))
    }

    /// Whether a version string that a device reports matches this image.
    pub fn matches_version(&self, text: &str) -> bool {
        let version = self.version.trim();
        let text = text.trim();
        if self.compare == FirmwareVersionCompareMode::Number
            && let Some((own, theirs)) =
                FirmwareVersionSortKey::parse(version).zip(FirmwareVersionSortKey::parse(text))
        {
            return own == theirs;
        }
        version.strip_suffix('*').map_or(version == text, |start| text.starts_with(start))
    }

    /// Where an operator finds the previous version that the BMC keeps. Only Dell has catalogs.
    pub fn rollback_place(&self) -> &'static str {
        if self.catalog.is_some() { "the iDRAC" } else { "the BMC" }
    }

    /// Whether both images fit the same machines, under the same conditions.
    pub fn has_same_limits(&self, other: &FirmwareImageMetadata) -> bool {
        self.fits == other.fits
            && self.needs == other.needs
            && self.bmc_keeps_previous == other.bmc_keeps_previous
    }

    /// The key by which images are ordered.
    pub fn version_key(&self) -> Option<FirmwareVersionSortKey> {
        FirmwareVersionSortKey::parse(
            self.order.as_deref().unwrap_or(self.version.trim_end_matches('*')),
        )
    }

    /// The vendor's release time. It orders images whose versions are not dotted numbers.
    pub fn release_time(&self) -> Option<Time> {
        Time::parse(self.released.as_deref()?)
    }

    /// Whether the machine must be drained in Slurm and vCenter before this image is installed.
    pub fn needs_evacuation(&self) -> bool {
        self.evacuate != Some(false) || self.restarts_host()
    }

    /// The restart that the image specifies, or the default for its component.
    pub fn required_restart(&self) -> FirmwareRestartKind {
        self.restart.unwrap_or(match self.component {
            FirmwareComponentKind::Bmc => FirmwareRestartKind::Bmc,
            FirmwareComponentKind::Psu | FirmwareComponentKind::Other => FirmwareRestartKind::None,
            _ => FirmwareRestartKind::Host,
        })
    }

    /// Whether the update takes the machine down.
    pub fn restarts_host(&self) -> bool {
        self.required_restart() >= FirmwareRestartKind::Host
    }

    /// The image's tags, or the default tag if the image has none.
    pub fn effective_tags(&self) -> impl Iterator<Item = &str> {
        self.tags.iter().map(String::as_str).chain(self.tags.is_empty().then_some(DEFAULT_TAG))
    }

    /// Whether both images are the same release for the same components, even if their files
    /// differ.
    pub fn is_same_release(&self, other: &FirmwareImageMetadata) -> bool {
        // Different builds often share a dotted version number, so equal numbers do not prove that
        // two images are the same release. If the version strings differ, equal sort keys count
        // only if at least one image sets its key explicitly in the field `order`.
        let is_release = self.version == other.version
            || self.order.as_ref().or(other.order.as_ref()).is_some()
                && self.version_key() == other.version_key();
        is_release
            && self.component == other.component
            && self.effective_tags().any(|tag| other.effective_tags().any(|theirs| tag == theirs))
            && self.fits.overlaps(&other.fits)
    }
}
