//! Tells a `device_run` that only reads a machine's lines from one that acts.

use serde_json::Value;
use tiebeam_core::config::tree::ConfigTree;
use tiebeam_core::job::declaration::Params;

/// Whether the call runs a program with `reads: lines`. Such a call gets no lock, and an acting
/// program needs one, so a program that is redefined meanwhile does not act in its place.
pub fn is_reader(config: &ConfigTree, job: &str, params: &Params) -> bool {
    let name = params.get("program").and_then(Value::as_str).filter(|_| job == "device_run");
    let program = name.and_then(|name| config.get_by_segments(&["programs", name]));
    program.is_some_and(|program| program.string_field("reads") == Some("lines"))
}
