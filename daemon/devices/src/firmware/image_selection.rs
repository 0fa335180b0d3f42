//! Selects the image for a component, or names the rule that prevents an update.

use super::bmc_inventory::FirmwareInventoryItem;
use super::compatibility::FirmwareMismatchReason;
use super::image::{DEFAULT_TAG, FirmwareImageMetadata, FirmwareImagesByName};
use super::version_ordering::{
    FirmwareVersionSortKey, compare_same_form, means_no_firmware_installed,
};
use crate::probe_protocol::BmcComputerSystem;
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use tiebeam_proto::phrases::{NEEDS_NO_WAY_BACK, NEEDS_OLDER};

/// The job parameters that affect image selection.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct FirmwareSelectionOptions {
    pub to: Option<String>,
    pub tag: Option<String>,
    pub any_device: bool,
    pub no_way_back: bool,
    pub older: bool,
    pub same: bool,
    pub text_order: bool,
}

/// The order of an image's version relative to the running version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum FirmwareVersionComparison {
    Newer,
    Same,
    Older,
    #[serde(rename = "no order")]
    NoOrder,
}

/// An image with its name.
pub type NamedImage<'a> = (&'a String, &'a FirmwareImageMetadata);

/// Selects among the stored images for one firmware item of one machine.
#[derive(Clone, Copy)]
pub struct FirmwareImageSelector<'a> {
    pub images: &'a FirmwareImagesByName,
    pub system: &'a BmcComputerSystem,
    pub item: &'a FirmwareInventoryItem,
}

impl<'a> FirmwareImageSelector<'a> {
    fn image_of_running_version(self) -> Option<NamedImage<'a>> {
        self.image_for_version(&self.item.version)
    }

    /// The compatible image with this version, regardless of its tags.
    pub fn image_for_version(self, version: &str) -> Option<NamedImage<'a>> {
        let mut running = self.images.iter().filter(|(_, one)| one.matches_version(version));
        running.find(|(_, image)| self.is_compatible(image))
    }

    /// Cray's BMCs report the version `undefined` for some parts that are there and take images.
    fn is_version_unknown(self) -> bool {
        self.item.version.eq_ignore_ascii_case("undefined") && !self.item.is_fixed
    }

    fn is_compatible(self, image: &FirmwareImageMetadata) -> bool {
        image.fits.find_mismatch(self.system, self.item).is_none()
    }

    /// Compares an image with the running version by their release dates from a vendor catalog.
    /// Returns `None` if the image has no date, or if both versions are dotted numbers and so can
    /// be compared directly.
    fn compare_release_dates(self, image: &FirmwareImageMetadata) -> Option<Ordering> {
        let released = image.release_time().filter(|_| !self.is_version_unknown())?;
        if FirmwareVersionSortKey::parse_strict(&image.version)
            .and(FirmwareVersionSortKey::parse_strict(&self.item.version))
            .is_some()
        {
            return None;
        }
        if let Some(running) =
            self.image_of_running_version().and_then(|(_, running)| running.release_time())
        {
            return Some(released.cmp(&running));
        }
        // A replaced part may run firmware that is newer than the whole catalog.
        if compare_same_form(&image.version, &self.item.version) == Some(Ordering::Less) {
            return Some(Ordering::Less);
        }
        // The release date of the running version is unknown. Treat the image as newer only if no
        // compatible image was released after it, and otherwise as equal.
        let is_newer = |other: &FirmwareImageMetadata| {
            other.release_time() > Some(released) && self.is_compatible(other)
        };
        Some(if self.images.values().any(is_newer) { Ordering::Equal } else { Ordering::Greater })
    }

    fn running_version_key(self) -> Option<FirmwareVersionSortKey> {
        self.image_of_running_version().map_or_else(
            || FirmwareVersionSortKey::parse(&self.item.version),
            |(_, image)| image.version_key(),
        )
    }

    /// Compares an image with the installed version.
    pub fn compare_with_installed(
        self,
        image: &FirmwareImageMetadata,
    ) -> FirmwareVersionComparison {
        let by_number = || {
            image
                .version_key()
                .zip(self.running_version_key())
                .map(|(theirs, own)| theirs.cmp(&own))
        };
        match self.compare_release_dates(image).or_else(by_number) {
            _ if image.matches_version(&self.item.version) => FirmwareVersionComparison::Same,
            Some(Ordering::Greater) => FirmwareVersionComparison::Newer,
            Some(Ordering::Less) => FirmwareVersionComparison::Older,
            Some(Ordering::Equal) | None => FirmwareVersionComparison::NoOrder,
        }
    }

    /// The rule that excludes an image, with an explanation; `None` if the image is a candidate.
    fn exclusion_reason(
        self,
        (name, image): NamedImage<'_>,
        request: &FirmwareSelectionOptions,
    ) -> Option<(FirmwareImageExclusionReason, String)> {
        let to = request.to.as_deref();
        let tag = request.tag.as_deref().unwrap_or(DEFAULT_TAG);
        let is_named = to == Some(name);
        let counts = |rule: &FirmwareMismatchReason| {
            !(is_named && request.any_device) || *rule == FirmwareMismatchReason::Target
        };
        if let Some(rule) = image.fits.find_mismatch(self.system, self.item).filter(counts) {
            return Some((
                FirmwareImageExclusionReason::Fit(rule),
                image.fits.describe_mismatch(rule, self.system, self.item),
            ));
        }
        let is_other = |to: &&str| {
            !image.matches_version(to)
                && FirmwareVersionSortKey::parse_strict(to)
                    .is_none_or(|o| Some(o) != image.version_key())
        };
        let version = to.filter(|to| !is_named && !["newest", "oldest"].contains(to));
        if let Some(to) = version.filter(is_other) {
            return Some((
                FirmwareImageExclusionReason::Version,
                format!("has the version {}, not {to}", image.version),
            ));
        }
        if !is_named && !image.effective_tags().any(|own| own == tag) {
            return Some((FirmwareImageExclusionReason::Tag, format!("lacks the tag {tag}")));
        }
        let from =
            image.needs.from.as_ref().filter(|_| !image.matches_version(&self.item.version))?;
        (self.running_version_key() < FirmwareVersionSortKey::parse(from)).then(|| {
            (
                FirmwareImageExclusionReason::MinimumVersion,
                format!("needs {from} to run first (needs.from)"),
            )
        })
    }

    /// Selects the firmware image that matches the options. Also returns a note if a newer image
    /// can be installed only in a second update.
    ///
    /// # Errors
    /// Returns the closest image and the rule that excluded it.
    pub fn select_image(
        self,
        request: &FirmwareSelectionOptions,
    ) -> Result<(NamedImage<'a>, Option<String>), String> {
        let named = request.to.as_ref().filter(|to| self.images.contains_key(*to));
        if means_no_firmware_installed(&self.item.version) && !self.is_version_unknown() {
            return Err("nothing is installed there".to_owned());
        }
        let mut fitting = Vec::new();
        let mut objections = Vec::new();
        for one in self.images.iter().filter(|(name, _)| named.is_none_or(|to| to == *name)) {
            match self.exclusion_reason(one, request) {
                None => fitting.push(one),
                Some((rule, why)) => {
                    objections.push((rule, one.1.version_key(), format!("{} {why}", one.0)))
                }
            }
        }
        let is_meant = |image: &FirmwareImageMetadata| {
            request.to.as_ref().is_some_and(|to| image.matches_version(to))
        };
        let name_key = tiebeam_proto::natural::key;
        let goes_by_date = fitting.iter().all(|(_, one)| one.release_time().is_some())
            && fitting
                .iter()
                .any(|(_, one)| FirmwareVersionSortKey::parse_strict(&one.version).is_none());
        fitting.sort_by_cached_key(|(_, one)| {
            let date = one.release_time().filter(|_| goes_by_date);
            (is_meant(one), date, one.version_key(), name_key(&one.version))
        });
        let wants_oldest = request.to.as_deref() == Some("oldest");
        let best = if wants_oldest { fitting.first() } else { fitting.last() };
        match (best, objections.into_iter().max()) {
            (Some(best), Some((FirmwareImageExclusionReason::MinimumVersion, order, why)))
                if !wants_oldest && order > best.1.version_key() =>
            {
                Ok((*best, Some(format!("then plan again: {why}"))))
            }
            (Some(best), _) => Ok((*best, None)),
            (None, Some((rule, _, why)))
                if named.is_some()
                    || rule > FirmwareImageExclusionReason::Fit(FirmwareMismatchReason::Target) =>
            {
                Err(format!("nearest: {why}"))
            }
            (None, _) => Err("no image names this target".to_owned()),
        }
    }

    /// A note for the operator if no stored image has the running version, but the BMC keeps that
    /// version after the update. The BMC's copy is then the only way to roll back.
    pub fn bmc_only_rollback_note(self, image: &FirmwareImageMetadata) -> Option<String> {
        let is_only_way = image.bmc_keeps_previous && self.image_of_running_version().is_none();
        let version = &self.item.version;
        let place = image.rollback_place();
        is_only_way.then(|| {
            format!("the BMC keeps {version} as its previous version; roll back in {place}")
        })
    }

    /// Explains that no stored image leads back to `version`.
    pub fn missing_rollback_image(self, version: &str) -> String {
        let missing = format!("no image of {version} is stored");
        match self.image_of_running_version().filter(|(_, image)| image.bmc_keeps_previous) {
            Some((_, image)) => format!(
                "{missing}; if that is the previous version, roll back in {}",
                image.rollback_place()
            ),
            None => missing,
        }
    }

    /// The reason why a compatible image must not be flashed.
    pub fn flash_refusal_reason(
        self,
        image: &FirmwareImageMetadata,
        request: &FirmwareSelectionOptions,
    ) -> Option<String> {
        let power = self.system.power.clone().unwrap_or_default();
        let sorts_later = match self.is_version_unknown() {
            true => request.to.as_ref().is_some_and(|to| self.images.contains_key(to)),
            false => {
                request.text_order
                    && compare_same_form(&image.version, &self.item.version)
                        == Some(Ordering::Greater)
            }
        };
        let why = match self.compare_with_installed(image) {
            _ if self.item.is_fixed => "the BMC cannot update this target",
            _ if !image.needs.power.is_empty() && !image.needs.power.contains(&power) => {
                &format!("the power is {power}; the image needs {}", image.needs.power.join(" or "))
            }
            FirmwareVersionComparison::Older if !request.older => {
                &format!("the image is older; {NEEDS_OLDER} allows that")
            }
            FirmwareVersionComparison::NoOrder if !request.older && !sorts_later => {
                &format!("the versions have no order; see {NEEDS_OLDER}")
            }
            _ if !request.no_way_back
                && !image.bmc_keeps_previous
                && self.image_of_running_version().is_none() =>
            {
                &format!(
                    "no image of the running version is stored; {NEEDS_NO_WAY_BACK} allows that"
                )
            }
            _ => return None,
        };
        Some(why.to_owned())
    }
}

/// The rule that excludes an image from selection. The later the variant, the closer the image came
/// to being selected.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FirmwareImageExclusionReason {
    Fit(FirmwareMismatchReason),
    Version,
    Tag,
    MinimumVersion,
}
