//! The data source from which the job `what_happened` builds its timeline. It reads this node's job
//! history and the replicated state.

use super::reader::{ConfigChangeQuery, JobHistoryReader};
use super::{live_condition, live_job_summary, live_state};
use crate::shared::config_path_permits::permitted_paths;
use crate::shared::old_secrets::Redactor;
use crate::shared::plan_state;
use crate::{JobError, Run};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use tiebeam_core::access::user_name_reuse::Visibility;
use tiebeam_core::device_action_state::PastDeviceAction;
use tiebeam_core::job::wait::Wait;
use tiebeam_core::{ConfigPath, State};
use tiebeam_history::timeline::source::{
    HistoryScanCoverage, JobWaitReason, RecordVisitor, ScannedHistoryRecord, TimelineError,
    TimelineLiveStateSource, TimelineScanFilter, TimelineSource,
};
use tiebeam_history::timeline::{Problem, Subject};
use tiebeam_proto::canonical;
use tiebeam_proto::record::JobRecord;
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::{Seen, rows};
use tiebeam_proto::whole_floats::parse_record;

pub(super) struct JobHistoryTimelineSource<'a> {
    run: &'a Run,
    history: &'a dyn JobHistoryReader,
    state: Arc<State>,
    viewer: Visibility,
    redactor: Redactor,
    observed: live_state::Observed,
}

impl From<TimelineError> for JobError {
    fn from(error: TimelineError) -> JobError {
        JobError::Failed(error.0)
    }
}

impl From<JobError> for TimelineError {
    fn from(error: JobError) -> TimelineError {
        TimelineError(error.to_string())
    }
}

impl<'a> JobHistoryTimelineSource<'a> {
    pub fn new(
        run: &'a Run,
        history: &'a dyn JobHistoryReader,
        observed: live_state::Observed,
    ) -> JobHistoryTimelineSource<'a> {
        let (viewer, redactor) = (run.caller_job_visibility(), Redactor::new(run));
        JobHistoryTimelineSource { run, history, state: run.state(), viewer, redactor, observed }
    }

    /// Passes on a record without the values that a colleague's job must not show.
    fn visit_redacted(
        &self,
        found: ScannedHistoryRecord<'_>,
        visit: RecordVisitor<'_>,
    ) -> ControlFlow<()> {
        match self.redactor.redact_shared(&self.viewer, found.canonical) {
            Some(canonical) => visit(ScannedHistoryRecord { canonical: &canonical, ..found }),
            None => visit(found),
        }
    }

    fn redact_seen(&self, seen: Seen) -> Seen {
        let record =
            seen.job.as_deref().filter(|_| !self.viewer.sees_all && !self.viewer.teams.is_empty());
        let record = record.and_then(|id| self.run.history().job_record(id));
        let redacted = record
            .and_then(|it| self.redactor.redact_shared(&self.viewer, &canonical::of_sorted(&*it)));
        match redacted.map(|it| Seen::read(&it)) {
            Some(Seen { parameters, change, .. }) => Seen { parameters, change, ..seen },
            None => seen,
        }
    }

    /// Only the fields that `config_log` shows, so that a new field of records stays hidden.
    fn as_in_log(&self, record: &JobRecord) -> Value {
        let is_readable = |path: &Value| path.as_str().is_some_and(|path| self.may_read_log(path));
        let given = |name: &str| record.parameters.get(name).unwrap_or_default();
        let parameters = match &*record.name {
            "config_move" if record.parameters.values().all(is_readable) => {
                json!(record.parameters)
            }
            "config_promote" if is_readable(given("from")) => json!({"job_id": given("job_id")}),
            _ => json!({}),
        };
        json!({
            "job": record.job,
            "name": record.name,
            "kind": record.kind,
            "outcome": record.outcome,
            "user": record.user,
            "reason": record.reason,
            "stages": {"finished": record.stages.finished},
            "result": {"result_revision": record.result.result_revision},
            "change": record.change,
            "parameters": parameters,
            "log": record.log,
        })
    }
}

/// The value at `path`. An answer shows only a line of it, so a large map of `app` comes without
/// the keys of its maps.
fn outline(config: &tiebeam_core::ConfigTree, path: &ConfigPath) -> Option<Value> {
    let node = config.get(path)?;
    let is_large = node.size_bytes() > tiebeam_proto::limits::SMALL_CONFIG_BYTES;
    let depth = (is_large && (path.is_root() || path.section() == "app")).then_some(1);
    Some(node.value_to_depth(depth))
}

impl TimelineSource for JobHistoryTimelineSource<'_> {
    fn scan_records(
        &self,
        query: &TimelineScanFilter,
        visit: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, TimelineError> {
        let owner = query.own_jobs_only.then_some(&self.viewer);
        Ok(self.history.scan_records(query, owner, &mut |it| self.visit_redacted(it, visit))?)
    }

    fn scan_overlapping_jobs(
        &self,
        query: &TimelineScanFilter,
        visit: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, TimelineError> {
        let owner = query.own_jobs_only.then_some(&self.viewer);
        Ok(self
            .history
            .scan_overlapping_jobs(query, owner, &mut |it| self.visit_redacted(it, visit))?)
    }

    fn scan_config_changes(
        &self,
        path: &str,
        query: &TimelineScanFilter,
        visit: RecordVisitor<'_>,
    ) -> Result<HistoryScanCoverage, TimelineError> {
        let is_holder = !self.viewer.sees_all && self.may_read_log(path);
        let path = ConfigPath::from_unchecked(path);
        let changes = ConfigChangeQuery {
            last_revision: Some(self.state.config.revision_at_or_above(&path)),
            path: path.clone(),
            parts: query.changed_parts.clone(),
            since: query.since,
            until: query.until,
            owner: (query.own_jobs_only && !is_holder).then(|| self.viewer.clone()),
            ..ConfigChangeQuery::default()
        };
        if !is_holder {
            return Ok(self
                .history
                .scan_config_changes(&changes, &mut |it| self.visit_redacted(it, visit))?);
        }
        Ok(self.history.scan_config_changes(&changes, &mut |found| match parse_record(
            found.canonical,
        ) {
            Some(record) if self.may_see_job(&record.user, &record.job) => {
                self.visit_redacted(found, visit)
            }
            record => match record.and_then(|it| self.redactor.restrict_to_path(it, &path)) {
                Some(record) => {
                    let canonical = self.as_in_log(&record).to_string().into_bytes();
                    visit(ScannedHistoryRecord { canonical: &canonical, ..found })
                }
                None => ControlFlow::Continue(()),
            },
        })?)
    }

    fn clock_step_events(&self) -> Result<&[(u64, Seen)], TimelineError> {
        Ok(self.history.clock_step_events()?)
    }

    fn find_job(&self, id: &str) -> Result<Option<Seen>, TimelineError> {
        Ok(self.run.history().find_job_by_id(id)?.map(|it| self.redact_seen(it)))
    }

    fn job_json(&self, id: &str) -> Result<Option<Vec<u8>>, TimelineError> {
        let record = self.run.history().job_record(id);
        Ok(record.map(|it| canonical::of_sorted(&*self.redactor.shared_record(&self.viewer, it))))
    }

    fn value(&self, path: &str) -> Result<Option<Value>, TimelineError> {
        Ok(ConfigPath::parse(path).ok().and_then(|path| outline(&self.state.config, &path)))
    }

    fn previous_successful_job(&self, job: &Seen) -> Result<Option<Seen>, TimelineError> {
        Ok(self.run.history().previous_successful_job(job)?.map(|it| self.redact_seen(it)))
    }

    fn describe_value(
        &self,
        path: &str,
        revision: Option<u64>,
    ) -> Result<Option<String>, TimelineError> {
        let path = ConfigPath::from_unchecked(path);
        let config = match revision {
            Some(revision) => self.run.history().path_at_revision(&path, revision)?,
            None => self.state.config.clone(),
        };
        let mut value = outline(&config, &path);
        value.iter_mut().for_each(|value| self.redactor.redact(&path, value));
        Ok(value.map(|value| rows::shown(&value)))
    }

    fn parse_path(&self, text: &str) -> Option<String> {
        ConfigPath::parse(text).ok().map(|path| path.as_str().to_owned())
    }

    fn has_path(&self, path: &str) -> Result<bool, TimelineError> {
        Ok(ConfigPath::parse(path).is_ok_and(|path| self.state.config.get(&path).is_some()))
    }

    fn is_user(&self, name: &str) -> Result<bool, TimelineError> {
        Ok(self.state.user_entry_revision(name).is_some())
    }

    fn has_been_member(&self, node: u32) -> Result<bool, TimelineError> {
        Ok(self.state.incarnations.contains_key(&node))
    }

    fn joined_at(&self, node: u32) -> Option<Time> {
        self.state.node_joined_at(node)
    }

    fn may_see_job(&self, user: &str, job: &str) -> bool {
        self.viewer.can_see_job(user, job, || self.run.history().job_record(job)?.team.clone())
    }

    fn may_read_log(&self, path: &str) -> bool {
        let permitted = permitted_paths(self.run, "config_log");
        permitted.is_some_and(|paths| ConfigPath::from_unchecked(path).is_within(&paths))
    }

    fn may_read_lock(&self, key: &str) -> bool {
        let caller = self.run.caller_and_time();
        self.state.lease_access(caller.user, caller.now).may_read(key)
    }

    fn live_cluster(&self) -> Option<&dyn TimelineLiveStateSource> {
        Some(self)
    }
}

impl TimelineLiveStateSource for JobHistoryTimelineSource<'_> {
    fn is_offline(&self, node: u32) -> bool {
        self.run.cluster().node_state(node).is_offline()
    }

    fn job_wait(&self, id: &str) -> Option<JobWaitReason> {
        let job = self.state.live_job(id)?;
        if self.state.deferred.contains(&job.sequence) {
            return Some(JobWaitReason::StartTime);
        }
        let open = job.commands.iter().filter(|command| !command.ended);
        Some(JobWaitReason::Commands(open.map(|command| command.node).collect()))
    }

    fn describe_blocker(&self, id: &str) -> Option<String> {
        let wait = self.run.cluster().job_wait(id, &self.viewer)?;
        // The timeline has its own sentence for a begun command, with the time of the outage.
        let is_told = matches!(&wait, Wait::Node { node, .. }
            if self.state.live_job(id)?.unfinished_commands().any(|it| it.node == *node));
        (!is_told).then(|| format!("It waits for {wait}."))
    }

    fn describe_unfinished(&self, about: Option<&Subject>, until: Option<Time>) -> Vec<String> {
        live_job_summary::describe_live_jobs(&self.state, &self.viewer, about, until)
    }

    fn describe_condition(&self, subject: &Subject) -> Vec<String> {
        live_condition::describe(self.run, subject, &self.describe_state(subject))
    }

    fn describe_state(&self, subject: &Subject) -> Vec<String> {
        match subject.kind.name {
            "job"
                if self
                    .run
                    .history()
                    .job_record(&subject.name)
                    .is_some_and(|it| plan_state::is_plan(&it)) =>
            {
                let id = &subject.name;
                vec![format!("The plan {id} {}.", plan_state::describe(&self.state, id).1)]
            }
            "template" => Vec::from_iter(live_state::template(self.run, subject)),
            "server" => live_state::describe_servers(self.run, &self.observed.servers),
            _ => self.observed.states.get(&subject.to_string()).cloned().unwrap_or_default(),
        }
    }

    fn paths_read_by_servers(&self, name: &str) -> Vec<String> {
        let watchers = self.observed.servers.iter().map(|server| &server.watcher);
        let named = watchers.filter(|it| name == it.report.host || name == it.report.template);
        let paths = BTreeSet::from_iter(named.flat_map(|it| it.paths.clone()));
        let revision =
            |path: &String| self.state.config.revision_at(&ConfigPath::from_unchecked(path));
        let (mut present, absent): (Vec<_>, Vec<_>) =
            paths.into_iter().partition(|path| revision(path).is_some());
        present.sort_by_cached_key(|path| Reverse(revision(path)));
        // An absent path has no revision, but may just have been deleted. So the kinds take turns.
        let mut ranked = Vec::from_iter([present, absent].into_iter().flat_map(|it| (0..).zip(it)));
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().map(|(_, path)| path).collect()
    }

    fn awaited_nodes(&self, subject: &Subject) -> Vec<u32> {
        match subject.kind.name {
            "template" => live_state::awaited_nodes(self.run, &subject.name),
            _ => Vec::new(),
        }
    }

    fn has_lapsed(&self, subject: &Subject) -> bool {
        live_condition::has_lapsed(self.run, subject)
    }

    fn needs_approval(&self, user: &str, job: &str, path: Option<&str>) -> bool {
        live_condition::needs_approval(self.run, user, job, path)
    }

    fn problems(&self) -> Vec<Problem> {
        self.run.cluster().problems()
    }

    fn has_master(&self) -> bool {
        self.run.cluster().problems().iter().all(|problem| problem.key != Problem::NO_MASTER)
    }

    fn describe_last_device_action(&self, device: &str) -> String {
        let Some(PastDeviceAction { job, user, aim, outcome, time, .. }) =
            self.state.past_device_actions(device).last()
        else {
            return format!("The cluster remembers no action on {device}.");
        };
        format!(
            "The last action on {device} was {} by {user} at {time} (job {job}). It ended as {}.",
            aim.verb,
            outcome.name()
        )
    }
}
