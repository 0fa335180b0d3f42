//! What only the running cluster knows of a subject's present condition.

use crate::Run;
use crate::framework::environment::TaskKind;
use crate::shared::template_changes::input_digests;
use crate::shared::{approvals, plan_state};
use serde::Deserialize;
use tiebeam_core::job::call_validation::CallOptions;
use tiebeam_core::job::declaration::{Caller, Params};
use tiebeam_core::saved_plans::SavedDryRunPlan;
use tiebeam_core::templates::{Template, all_templates, find_template};
use tiebeam_core::{ConfigPath, State};
use tiebeam_history::timeline::{Subject, kinds};
use tiebeam_proto::phrases::PROBLEM_NOW;
use tiebeam_proto::record::Change;
use tiebeam_proto::timeline::narrow_changes_to_path;

const PLANS_MAX: usize = 3;
/// Each open plan takes a read of its record.
const PLANS_READ_MAX: usize = 200;

/// Leaves out the problems that the sentences on the subject's state have `told`.
pub(super) fn describe(run: &Run, subject: &Subject, told: &[String]) -> Vec<String> {
    let state = run.state();
    let name = subject.name.as_str();
    let own = run.cluster().problems().into_iter().filter(|problem| problem.is_about(subject));
    let mut problems = Vec::from_iter(own.map(|problem| problem.text));
    problems.retain(|text| {
        let detail = text.split_once(": ").map_or(&**text, |(_, detail)| detail);
        !told.iter().any(|sentence| sentence.contains(detail))
    });
    let mut sentences = Vec::new();
    match subject.kind.name {
        "feed" if problems.is_empty() => {
            let error = run.cluster().last_background_task_error(TaskKind::Feed, name);
            problems
                .extend(error.map(|why| format!("{name} cannot deliver to its receiver: {why}")));
        }
        "device" => {
            let error = run.cluster().last_background_task_error(TaskKind::DeviceReturn, name);
            problems.extend(error.map(|why| format!("not back in service after an update: {why}")));
        }
        "template" if problems.is_empty() => {
            let template = find_template(&state.config, name);
            sentences.extend(template.and_then(|it| pending_rollout(&state, name, &it)));
        }
        // The answer goes on with the failed rollout itself.
        "template" => {
            let failed =
                state.rollouts.get(name).filter(|last| last.has_failed() && !told.is_empty());
            problems.retain(|text| failed.is_none_or(|last| !text.ends_with(&*last.job)));
        }
        "path" => {
            let path = ConfigPath::from_unchecked(name);
            let templates = all_templates(&state.config);
            let readers = templates.iter().filter(|(_, it)| it.depends_on_path(&path));
            sentences.extend(readers.filter_map(|(name, it)| pending_rollout(&state, name, it)));
        }
        // The timeline leaves out reads that went well, also those of a schedule.
        "schedule" => {
            let last = state.schedule_cursors.get(name).and_then(|cursor| cursor.last.as_ref());
            let record = last.and_then(|last| run.history().job_record(&last.job));
            let read = record.filter(|it| it.kind == tiebeam_proto::Kind::Read);
            sentences.extend(last.zip(read.and_then(|it| it.outcome)).map(|(last, outcome)| {
                let (job, due) = (&last.job, last.due);
                format!(
                    "Its last run was due at {due}, and ended as {} (job {job}).",
                    outcome.name()
                )
            }));
        }
        _ => {}
    }
    let path = subject.entry().or((*subject.kind == kinds::PATH).then(|| name.to_owned()));
    sentences.extend(path.iter().flat_map(|path| unconfirmed(&state, path)));
    sentences.extend(path.iter().flat_map(|path| requested_plans(run, path)));
    problems.iter().map(|text| format!("{PROBLEM_NOW}: {text}.")).chain(sentences).collect()
}

fn pending_rollout(state: &State, name: &str, template: &Template) -> Option<String> {
    let digest = input_digests(state, name, template).whole;
    let is_current = state.rollouts.get(name).is_some_and(|last| last.digest == digest);
    let why = match template.auto {
        _ if state.recovery.held_templates.contains(name) => "it is held until template_apply",
        false => "it has `auto: false`, and waits for template_apply",
        true => "its rollout has not ended",
    };
    (!is_current).then(|| format!("The files of the template {name} lack its last changes: {why}."))
}

fn unconfirmed(state: &State, path: &str) -> Vec<String> {
    let path = ConfigPath::from_unchecked(path);
    let changes = state.unconfirmed.values().filter(|change| {
        let mut paths = change.paths.iter().map(|it| ConfigPath::from_unchecked(&it.path));
        paths.any(|changed| changed.covers(&path) || path.covers(&changed))
    });
    changes
        .map(|it| format!("{} is reverted unless it is confirmed by {}.", it.job, it.confirm_by))
        .collect()
}

/// The newest plans that would change the path, and that wait or were rejected.
fn requested_plans(run: &Run, path: &str) -> Vec<String> {
    let state = run.state();
    let describe = |plan: &SavedDryRunPlan| {
        let id = plan.id.as_deref()?;
        let record = run.history().job_record(id)?;
        let changes = Vec::<Change>::deserialize(&record.result.result_plan.as_ref()?["diff"]);
        narrow_changes_to_path(&changes.ok()?, path).first()?;
        let (user, made) = (&plan.user, record.stages.finished.unwrap_or_default());
        let wait = match (&plan.approved_by, approvals::group(&state.config)) {
            (None, Some(group)) if plan.rejection.is_none() => {
                format!("waits for an approval by `{group}`")
            }
            _ => plan_state::describe(&state, id).1,
        };
        Some(format!("{user}'s plan {id} of {made} would change it. That plan {wait}."))
    };
    let is_told = |it: &&SavedDryRunPlan| it.rejection.is_some() || state.is_plan_open(it);
    let plans = state.plans.values().rev().filter(|it| it.id.is_some()).filter(is_told);
    plans.take(PLANS_READ_MAX).filter_map(describe).take(PLANS_MAX).collect()
}

pub(super) fn needs_approval(run: &Run, user: &str, job: &str, path: Option<&str>) -> bool {
    let state = run.state();
    let Some(job) = crate::find_available_job(&state, job).map(|it| &it.declaration) else {
        return false;
    };
    let params = Params::from_iter(path.map(|path| ("path".to_owned(), path.into())));
    let caller = Caller { user, ..run.caller_and_time() };
    let rights = crate::rights_with_permit_scope(&state, caller, job, &params);
    let call = approvals::check_call(
        &state,
        (job, &params),
        &CallOptions::default(),
        user,
        run.clock().now(),
    );
    call.is_err()
        && state.authorize(user, &rights).is_ok()
        && crate::shared::exemptions::of_call(&state, run.history(), caller, (job, &params), None)
            .is_none()
}

pub(super) fn has_lapsed(run: &Run, subject: &Subject) -> bool {
    let state = run.state();
    let now = run.caller_and_time().now;
    match subject.kind.name {
        "token" => !state.api_tokens.values().any(|token| {
            token.is_valid(now) && subject.name.split_once('/') == Some((&token.user, &token.name))
        }),
        "permit" => {
            let permit =
                subject.name.parse().ok().and_then(|id: u64| state.permits.issued.get(&id));
            permit.is_none_or(|it| !it.is_valid(now) || !state.may_issue_permits(&it.by))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::kinds::{ALL, PLAIN_SECTIONS};
    use std::collections::BTreeSet;
    use tiebeam_core::config::sections::SECTIONS;

    #[test]
    fn every_section_of_the_configuration_has_a_kind() {
        let tops = ALL.iter().filter_map(|kind| kind.section.split('/').find(|it| !it.is_empty()));
        assert_eq!(
            BTreeSet::from_iter(tops.chain(PLAIN_SECTIONS)),
            BTreeSet::from_iter(SECTIONS.iter().map(|section| section.name)),
            "add a row to `kinds::ALL`"
        );
    }
}
