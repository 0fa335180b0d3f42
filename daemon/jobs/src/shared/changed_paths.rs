//! The paths by which a diff is judged, for exemptions and for approvers.

use serde_json::{Map, Value};
use tiebeam_core::ConfigPath;
use tiebeam_core::config::diff::paths_by_entry;
use tiebeam_core::config::sections::DEFINITIONS;
use tiebeam_proto::record::{Change, is_hidden_secret};

/// The members of a map below `app`. In other sections, and as a secret, a map is one value.
pub(crate) fn members<'a>(
    at: &ConfigPath,
    value: Option<&'a Value>,
) -> Option<&'a Map<String, Value>> {
    value.filter(|it| at.section() == "app" && !is_hidden_secret(it))?.as_object()
}

/// The changed leaves below `app`. A first value also adds the maps above it, which are nobody's.
pub(crate) fn value_leaves(changes: &[Change]) -> Vec<ConfigPath> {
    fn collect(at: ConfigPath, value: Option<&Value>, leaves: &mut Vec<ConfigPath>) {
        match members(&at, value).filter(|it| !it.is_empty()) {
            Some(map) => {
                map.iter().for_each(|(name, it)| collect(at.child(name), Some(it), leaves))
            }
            None => leaves.push(at),
        }
    }
    let mut leaves = Vec::new();
    for change in changes {
        let at = ConfigPath::from_unchecked(&change.path);
        if at.section() == "app" {
            collect(at, change.old.as_ref().xor(change.value.as_ref()), &mut leaves);
        }
    }
    leaves
}

/// A schema counts as the path that it covers, and a definition's list of entries does not count.
pub(crate) fn judged(changes: &[Change]) -> Vec<ConfigPath> {
    let others = changes.iter().flat_map(|change| {
        paths_by_entry(change, "schemas", change.value.as_ref().or(change.old.as_ref()))
    });
    let others = others.filter(|at| !["app", DEFINITIONS].contains(&at.section()));
    let covered = |at: ConfigPath| {
        let name = at.segments().nth(1).filter(|_| at.section() == "schemas");
        name.map(|it| ConfigPath::from_unchecked(&it)).unwrap_or_else(|| at.clone())
    };
    others.map(covered).chain(value_leaves(changes)).collect()
}
