//! Selects the image for a component, or names the rule that prevents an update.

use super::fits::Mismatch;
use super::image::{DEFAULT_TAG, Image, Images};
use super::inventory::Item;
use super::version::{VersionKey, is_absent};
use crate::probe_protocol::System;
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;

/// The parameters of a call that bear on the choice.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct SelectionOptions {
    pub to: Option<String>,
    pub tag: Option<String>,
    pub any_device: bool,
    pub no_way_back: bool,
    pub older: bool,
    pub same: bool,
}

/// An image beside the version that runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Compared {
    Newer,
    Same,
    Older,
    #[serde(rename = "no order")]
    NoOrder,
}

/// An image with its name.
pub type NamedImage<'a> = (&'a String, &'a Image);

/// One item of one machine, before the stored images.
#[derive(Clone, Copy)]
pub struct Choice<'a> {
    /// All images.
    pub images: &'a Images,
    /// The machine.
    pub system: &'a System,
    /// The item.
    pub item: &'a Item,
}

impl<'a> Choice<'a> {
    fn way_back(self) -> Option<NamedImage<'a>> {
        self.image_of(&self.item.version)
    }

    /// The item's image of a version, whatever its tag.
    pub fn image_of(self, version: &str) -> Option<NamedImage<'a>> {
        let mut running = self.images.iter().filter(|(_, one)| one.is_run_by(version));
        running.find(|(_, image)| self.fits(image))
    }

    fn fits(self, image: &Image) -> bool {
        image.fits.mismatch(self.system, self.item).is_none()
    }

    /// Compares an image with the running version by a catalog's dates. `None` if the image
    /// has no date, or if both versions are dotted numbers.
    fn compare_dates(self, image: &Image) -> Option<Ordering> {
        let released = image.released()?;
        if VersionKey::of_number(&image.version)
            .and(VersionKey::of_number(&self.item.version))
            .is_some()
        {
            return None;
        }
        if let Some(running) = self.way_back().and_then(|(_, running)| running.released()) {
            return Some(released.cmp(&running));
        }
        // Only the catalog's newest image is taken to be newer than an unknown version.
        let is_newer = |other: &Image| other.released() > Some(released) && self.fits(other);
        Some(if self.images.values().any(is_newer) { Ordering::Equal } else { Ordering::Greater })
    }

    fn order(self) -> Option<VersionKey> {
        self.way_back()
            .map_or_else(|| VersionKey::of(&self.item.version), |(_, image)| image.order())
    }

    /// Compares an image with the installed version.
    pub fn compare(self, image: &Image) -> Compared {
        let by_number = || image.order().zip(self.order()).map(|(theirs, own)| theirs.cmp(&own));
        match self.compare_dates(image).or_else(by_number) {
            _ if image.is_run_by(&self.item.version) => Compared::Same,
            Some(Ordering::Greater) => Compared::Newer,
            Some(Ordering::Less) => Compared::Older,
            Some(Ordering::Equal) | None => Compared::NoOrder,
        }
    }

    /// The reason why an image is not selected, and how nearly it fits.
    fn objection(
        self,
        (name, image): NamedImage<'_>,
        request: &SelectionOptions,
    ) -> Option<(Objection, String)> {
        let (to, tag) = (request.to.as_deref(), request.tag.as_deref().unwrap_or(DEFAULT_TAG));
        let is_named = to == Some(name);
        let counts =
            |rule: &Mismatch| !(is_named && request.any_device) || *rule == Mismatch::Target;
        if let Some(rule) = image.fits.mismatch(self.system, self.item).filter(counts) {
            return Some((
                Objection::Fit(rule),
                image.fits.explain(rule, &self.system.is, self.item),
            ));
        }
        let is_other = |to: &&str| {
            !image.is_run_by(to)
                && VersionKey::of_number(to).is_none_or(|o| Some(o) != image.order())
        };
        let version = to.filter(|to| !is_named && !["newest", "oldest"].contains(to));
        if let Some(to) = version.filter(is_other) {
            return Some((
                Objection::Version,
                format!("has the version {}, not {to}", image.version),
            ));
        }
        if !is_named && !image.tags().any(|own| own == tag) {
            return Some((Objection::Tag, format!("lacks the tag {tag}")));
        }
        let from = image.needs.from.as_ref().filter(|_| !image.is_run_by(&self.item.version))?;
        (self.order() < VersionKey::of(from))
            .then(|| (Objection::Step, format!("needs {from} to run first (needs.from)")))
    }

    /// The image for the options, and a note if a newer one takes a second step.
    ///
    /// # Errors
    /// Names the nearest image and the rule that left it out.
    pub fn pick(
        self,
        request: &SelectionOptions,
    ) -> Result<(NamedImage<'a>, Option<String>), String> {
        if is_absent(&self.item.version) {
            return Err("nothing is installed there".to_owned());
        }
        let named = request.to.as_ref().filter(|to| self.images.contains_key(*to));
        let (mut fitting, mut objections) = (Vec::new(), Vec::new());
        for one in self.images.iter().filter(|(name, _)| named.is_none_or(|to| to == *name)) {
            match self.objection(one, request) {
                None => fitting.push(one),
                Some((rule, why)) => {
                    objections.push((rule, one.1.order(), format!("{} {why}", one.0)))
                }
            }
        }
        let is_meant = |image: &Image| request.to.as_ref().is_some_and(|to| image.is_run_by(to));
        let name_key = tiebeam_proto::natural::key;
        let goes_by_date = fitting.iter().all(|(_, one)| one.released().is_some())
            && fitting.iter().any(|(_, one)| VersionKey::of_number(&one.version).is_none());
        fitting.sort_by_cached_key(|(_, one)| {
            let date = one.released().filter(|_| goes_by_date);
            (is_meant(one), date, one.order(), name_key(&one.version))
        });
        let wants_oldest = request.to.as_deref() == Some("oldest");
        let best = if wants_oldest { fitting.first() } else { fitting.last() };
        match (best, objections.into_iter().max()) {
            (Some(best), Some((Objection::Step, order, why)))
                if !wants_oldest && order > best.1.order() =>
            {
                Ok((*best, Some(format!("then plan again: {why}"))))
            }
            (Some(best), _) => Ok((*best, None)),
            (None, Some((rule, _, why)))
                if named.is_some() || rule > Objection::Fit(Mismatch::Target) =>
            {
                Err(format!("nearest: {why}"))
            }
            (None, _) => Err("no image names this target".to_owned()),
        }
    }

    /// Says so if the way back is in the BMC alone.
    pub fn way_back_note(self, image: &Image) -> Option<String> {
        let is_only_way = image.bmc_keeps_previous && self.way_back().is_none();
        is_only_way.then(|| format!("the BMC keeps {} as its previous version", self.item.version))
    }

    /// The reason why an image that fits is not written.
    pub fn refusal(self, image: &Image, request: &SelectionOptions) -> Option<String> {
        let power = self.system.power.clone().unwrap_or_default();
        let why = match self.compare(image) {
            _ if self.item.is_fixed => "the BMC cannot update this target",
            _ if !image.needs.power.is_empty() && !image.needs.power.contains(&power) => {
                &format!("the power is {power}; the image needs {}", image.needs.power.join(" or "))
            }
            Compared::Older if !request.older => "the image is older; `older: true` allows that",
            Compared::NoOrder if !request.older => "the versions have no order; see `older: true`",
            _ if !request.no_way_back && !image.bmc_keeps_previous && self.way_back().is_none() => {
                "no image of the running version is stored; `no_way_back: true` allows that"
            }
            _ => return None,
        };
        Some(why.to_owned())
    }
}

/// A later one is nearer to being chosen.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Objection {
    Fit(Mismatch),
    Version,
    Tag,
    Step,
}
