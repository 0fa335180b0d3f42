//! Tells a caller who was refused which of their permits came closest, and what it lacks.

use super::{config_path_permits, plugin_permits};
use crate::framework::error::list_some;
use tiebeam_core::State;
use tiebeam_core::access::permits::Permit;
use tiebeam_core::job::declaration::{Caller, Declaration, Params};
use tiebeam_proto::path::covers;

/// How far a permit is from the call, and what it lacks.
fn gap(
    state: &State,
    permit: &Permit,
    job: &Declaration,
    params: &Params,
) -> Option<(usize, String)> {
    let name = job.name;
    let names_job = permit.may.iter().any(|may| may.split('/').next() == Some(name));
    if !names_job {
        let is_of_kind = match job.plugin {
            Some(plugin) => {
                permit.may.iter().any(|may| may.split('_').next() == Some(&plugin.plugin.name))
            }
            None if job.group == "cluster" => !permit.paths.is_empty(),
            None => !permit.devices.is_empty(),
        };
        return is_of_kind.then(|| (usize::MAX, format!("lacks {name} in `may`")));
    }
    if job.plugin.is_some() {
        let unmet = plugin_permits::unmet_limits(permit, params);
        return Some((unmet.len(), format!("allows {name} only with {}", unmet.join(", "))));
    }
    if job.group == "cluster" {
        let lacks = crate::obstacles_to_definition(state, permit, name, params);
        return Some((
            lacks.len(),
            format!("does not cover this definition: {}", list_some(&lacks, 3)),
        ));
    }
    let (may, devices) = (permit.may.join(", "), list_some(&permit.devices, 10));
    Some((0, format!("allows only {may} on {devices}, without `force` or other steps")))
}

pub fn denial_hint(
    state: &State,
    caller: Caller<'_>,
    job: &Declaration,
    params: &Params,
) -> Option<String> {
    if super::owners::is_owners_job(job) {
        return super::owners::denial_hint(state, caller, job.name, params);
    }
    let own = || state.valid_user_permits(caller.user, caller.now);
    if let Some(hint) = config_path_permits::denial_hint(job, state, caller) {
        let path = params.get("path").and_then(|it| it.as_str()).unwrap_or_default();
        let closest = own().filter(|(_, it)| !it.paths.is_empty()).min_by_key(|(_, permit)| {
            let lacks_job = permit.may.iter().all(|may| may.split('/').next() != Some(job.name));
            (permit.paths.iter().all(|own| !covers(own, path)), lacks_job)
        });
        return closest.map(|(id, _)| format!("{hint}; the closest is permit {id}"));
    }
    let is_for_permits = job.plugin.is_some() || job.scope.is_some() && job.group != "templates";
    let gaps = own().filter(|_| is_for_permits);
    let gaps = gaps.filter_map(|(id, permit)| Some((gap(state, permit, job, params)?, id)));
    gaps.min().map(|((_, lacks), id)| format!("your permit {id} {lacks}"))
}
