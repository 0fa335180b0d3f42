//! The `fits` field of a firmware image, which selects the machines and components that the image
//! is compatible with.

use super::bmc_inventory::FirmwareInventoryItem;
use super::image::matches_any_pattern;
use crate::config::HardwareIdentity;
use crate::probe_protocol::BmcComputerSystem;
use crate::selector::glob_matches;
use serde::Deserialize;
use std::collections::BTreeSet;

/// Patterns for the machines and components that an image is compatible with.
/// `daemon/docs/firmware-reference.md` has the rules.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FirmwareMatchPatterns {
    classes: Vec<String>,
    ids: Vec<String>,
    makers: Vec<String>,
    models: Vec<String>,
    pci: Vec<String>,
    systems: Vec<String>,
    targets: Vec<String>,
    types: Vec<String>,
}

/// The rule that makes an image incompatible. The variants are ordered so that a later one means
/// that the image came closer to matching.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FirmwareMismatchReason {
    Target,
    Type,
    Maker,
    Id,
    Model,
}

/// Whether `patterns` is non-empty and does not match `fact`.
fn is_excluded_by_patterns(patterns: &[String], fact: Option<&String>) -> bool {
    !patterns.is_empty() && !matches_any_pattern(patterns, fact.map_or("", String::as_str))
}

fn matches_any_text(patterns: &[String], texts: &[String]) -> bool {
    let plain = |text: &String| text.trim().to_lowercase();
    let texts = BTreeSet::from_iter(texts.iter().map(plain));
    patterns.iter().map(plain).any(|pattern| {
        let head = pattern.split('*').next().unwrap_or_default();
        let mut candidates =
            texts.range(head.to_owned()..).take_while(|text| text.starts_with(head));
        candidates.any(|text| glob_matches(&pattern, text))
    })
}

impl FirmwareMatchPatterns {
    /// Whether the patterns are specific enough to identify the intended machines.
    pub fn identifies_target_hardware(&self) -> bool {
        let names_machines = !self.makers.is_empty() || !self.models.is_empty();
        !self.ids.is_empty() || !self.pci.is_empty() || names_machines && !self.targets.is_empty()
    }

    /// The rule that makes the image incompatible with this firmware component of this machine;
    /// `None` if the image is compatible.
    pub fn find_mismatch(
        &self,
        system: &BmcComputerSystem,
        item: &FirmwareInventoryItem,
    ) -> Option<FirmwareMismatchReason> {
        match self.matches_by_id(item) {
            Some(true) if self.targets.is_empty() || item.matches_name_patterns(&self.targets) => {
                let needs_model = system.models_share_ids || !self.systems.is_empty();
                (needs_model && !self.matches_model(system))
                    .then_some(FirmwareMismatchReason::Model)
            }
            _ if !item.matches_name_patterns(&self.targets) => Some(FirmwareMismatchReason::Target),
            Some(_) => Some(FirmwareMismatchReason::Id),
            None if system.device_type.is_some()
                && is_excluded_by_patterns(&self.types, system.device_type.as_ref()) =>
            {
                Some(FirmwareMismatchReason::Type)
            }
            None if self.makers.is_empty() && self.models.is_empty() => {
                Some(FirmwareMismatchReason::Id)
            }
            None if !self.systems.is_empty() && !self.matches_model(system) => {
                Some(FirmwareMismatchReason::Model)
            }
            None => {
                let by_alias =
                    system.alias.as_ref().map(|alias| self.maker_or_model_mismatch(alias));
                self.maker_or_model_mismatch(&system.is).filter(|_| by_alias != Some(None))
            }
        }
    }

    /// Whether a software id or the PCI ids match; `None` if the image and the component have no
    /// kind of id in common.
    fn matches_by_id(&self, item: &FirmwareInventoryItem) -> Option<bool> {
        let is_of_class =
            item.class.is_none() || !is_excluded_by_patterns(&self.classes, item.class.as_ref());
        let has_ids = item.software_ids().next().is_some() && self.ids.iter().any(|id| id != "0");
        let by_id = has_ids.then(|| {
            is_of_class && item.software_ids().any(|id| matches_any_pattern(&self.ids, id))
        });
        let pci = item.pci.as_ref().filter(|_| !self.pci.is_empty());
        by_id.max(pci.map(|pci| matches_any_pattern(&self.pci, pci)))
    }

    fn maker_or_model_mismatch(&self, is: &HardwareIdentity) -> Option<FirmwareMismatchReason> {
        if is_excluded_by_patterns(&self.makers, is.maker.as_ref()) {
            return Some(FirmwareMismatchReason::Maker);
        }
        is_excluded_by_patterns(&self.models, is.model.as_ref())
            .then_some(FirmwareMismatchReason::Model)
    }

    /// Whether the image lists the machine's model. The vendor's system id takes precedence over
    /// the model name.
    pub fn matches_model(&self, system: &BmcComputerSystem) -> bool {
        match &system.system_id {
            Some(id) if !self.systems.is_empty() => matches_any_pattern(&self.systems, id),
            None if !self.systems.is_empty() && self.models.is_empty() => false,
            _ => !is_excluded_by_patterns(&self.models, system.is.model.as_ref()),
        }
    }

    /// Whether a pattern, such as `R750` or `PowerEdge R7*`, names a model of the image.
    pub fn has_model_matching_pattern(&self, patterns: &[String]) -> bool {
        let last_word = |text: &String| text.rsplit(' ').next().unwrap_or_default().to_owned();
        let words = |texts: &[String]| Vec::from_iter(texts.iter().map(last_word));
        matches_any_text(&words(patterns), &words(&self.models))
    }

    /// Describes a mismatch for the operator.
    pub fn describe_mismatch(
        &self,
        mismatch: FirmwareMismatchReason,
        system: &BmcComputerSystem,
        item: &FirmwareInventoryItem,
    ) -> String {
        let is = &system.is;
        let (rule, wanted, found) = match mismatch {
            FirmwareMismatchReason::Target => ("target", &self.targets, Some(&item.target)),
            FirmwareMismatchReason::Type => ("type", &self.types, system.device_type.as_ref()),
            FirmwareMismatchReason::Maker => ("maker", &self.makers, is.maker.as_ref()),
            FirmwareMismatchReason::Id => ("software id", &self.ids, item.software_ids().next()),
            FirmwareMismatchReason::Model => ("model", &self.models, is.model.as_ref()),
        };
        format!(
            "is for the {rule} {:.200}, not {}",
            wanted.join(" or "),
            found.map_or("none", |f| f)
        )
    }

    /// Whether both images list models, or both list types, and have none of them in common.
    fn fits_other_machines(&self, other: &FirmwareMatchPatterns) -> bool {
        [(&self.models, &other.models), (&self.types, &other.types)].iter().any(|(own, theirs)| {
            !own.is_empty()
                && !theirs.is_empty()
                && !matches_any_text(own, theirs)
                && !matches_any_text(theirs, own)
        })
    }

    /// Whether two images share a software id but list different machine models. Such images are
    /// not duplicates, because Dell uses the same software id for the firmware of different machine
    /// models.
    pub fn shares_id_across_models(&self, other: &FirmwareMatchPatterns) -> bool {
        matches_any_text(&self.ids, &other.ids) && self.fits_other_machines(other)
    }

    /// Whether two images apply to some of the same components and machines.
    pub fn overlaps(&self, other: &FirmwareMatchPatterns) -> bool {
        (self.targets == other.targets || matches_any_text(&self.targets, &other.targets))
            && (matches_any_text(&self.models, &other.models)
                || matches_any_text(&self.ids, &other.ids))
            && !self.fits_other_machines(other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn an_image_fits_by_id_and_where_ids_are_shared_by_model_too() {
        let r750 = json!({"maker": "Dell Inc.", "model": "PowerEdge R750", "system_id": "090E",
                          "models_share_ids": true});
        let blade = json!({"maker": "HPE", "model": "EX425",
                           "alias": {"maker": "cray", "model": "WNC"}});
        let bios = json!({"target": "BIOS", "software_id": "159"});
        let port = json!({"target": "NIC", "software_id": "0", "pci": "15B3:A2D6:15B3:0128"});
        let rom = json!({"target": "ROM", "other_ids": ["g1"], "class": "rom"});
        for (fits, system, item, mismatch) in [
            (json!({"ids": ["159"]}), &r750, &bios, None),
            (
                json!({"ids": ["159"], "models": ["* R640"]}),
                &r750,
                &bios,
                Some(FirmwareMismatchReason::Model),
            ),
            (json!({"ids": ["159"], "models": ["* R640"]}), &blade, &bios, None),
            (json!({"ids": ["159"], "systems": ["090e"], "models": ["x"]}), &r750, &bios, None),
            (
                json!({"ids": ["159"], "systems": ["0716"], "models": ["x"]}),
                &blade,
                &bios,
                Some(FirmwareMismatchReason::Model),
            ),
            (
                json!({"ids": ["159"], "systems": ["0716"]}),
                &blade,
                &bios,
                Some(FirmwareMismatchReason::Model),
            ),
            (
                json!({"makers": ["Dell*"], "systems": ["0716"], "targets": ["BIOS"]}),
                &r750,
                &bios,
                Some(FirmwareMismatchReason::Model),
            ),
            (json!({"ids": ["0"]}), &r750, &port, Some(FirmwareMismatchReason::Target)),
            (json!({"ids": ["1"], "makers": ["Dell*"], "targets": ["NIC"]}), &r750, &port, None),
            (json!({"ids": ["1"], "pci": ["15b3:a2d6:*:*"]}), &r750, &port, None),
            (json!({"pci": ["15B3:1015:*:*"]}), &r750, &port, Some(FirmwareMismatchReason::Target)),
            (json!({"ids": ["g1"], "classes": ["rom"]}), &blade, &rom, None),
            (
                json!({"ids": ["g1"], "classes": ["cpld"]}),
                &blade,
                &rom,
                Some(FirmwareMismatchReason::Target),
            ),
            (
                json!({"makers": ["cray*"], "models": ["WNC"], "targets": ["ROM"]}),
                &blade,
                &rom,
                None,
            ),
        ] {
            let read: FirmwareMatchPatterns = from_value(fits.clone()).unwrap();
            let found = read.find_mismatch(
                &from_value(system.clone()).unwrap(),
                &from_value(item.clone()).unwrap(),
            );
            assert_eq!(found, mismatch, "{fits}");
        }
    }
}
