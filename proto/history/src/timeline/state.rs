//! States a subject's present condition: since when, by whom and why.

use super::answer::Answer;
use super::order::{Deed, Rank, Symptom};
use super::record::Record;
use super::sentence::capitalise;
use super::source::TimelineError;
use super::subject::Subject;
use super::{faults, kinds};
use serde_json::Value;
use tiebeam_proto::phrases::PROBLEM_NOW;
use tiebeam_proto::record::{Change, ChangeOp};
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::{name_of, narrow_changes_to_path};

const LOSSES_MAX: usize = 100;

/// The last job that made, changed or ended a subject.
pub(super) struct LastChange {
    pub job: Record,
    pub has_ended: bool,
    pub is_creation: bool,
    sentence: String,
}

impl LastChange {
    pub fn to_deed(&self, rank: Rank) -> Deed {
        Deed { sentence: Some(self.sentence.clone()), ..Deed::new(rank, self.job.clone()) }
    }
}

#[derive(Default)]
pub(super) struct Present {
    /// Whether the cluster has observed the subject's state.
    pub is_observed: bool,
    pub problems: String,
}

/// When the token or permit that this job has made expires.
fn expiry_of(job: &Record) -> Option<Time> {
    ["expires", "until"].iter().find_map(|key| Time::parse(job.output[key].as_str()?))
}

/// Whether the change replaces a value, or removes an item of a list.
pub(super) fn takes_away(change: &Change) -> bool {
    match (&change.old, &change.value) {
        (Some(Value::Array(old)), Some(Value::Array(new))) => {
            old.iter().any(|item| !new.contains(item))
        }
        (old, _) => old.is_some(),
    }
}

impl Answer<'_> {
    fn title(&self, subject: &Subject) -> String {
        capitalise(&subject.title(&self.question.names))
    }

    pub fn last_change(&self, subject: &Subject) -> Result<Option<LastChange>, TimelineError> {
        let Some(entry) = subject.entry() else { return self.last_lifecycle_step(subject) };
        let Some(job) = self.question.last_change(&entry, None)? else { return Ok(None) };
        let op = job.change.iter().find(|change| change.path == entry).map(|change| change.op);
        let sentence = capitalise(&job.sentence(&self.question.names, ""));
        let has_ended = op == Some(ChangeOp::Remove);
        Ok(Some(LastChange { job, has_ended, is_creation: op == Some(ChangeOp::Add), sentence }))
    }

    fn last_lifecycle_step(&self, subject: &Subject) -> Result<Option<LastChange>, TimelineError> {
        let question = self.question;
        let Some(mut job) = question.last_lifecycle_job(subject)? else { return Ok(None) };
        let steps = subject.kind.lifecycle;
        let step = steps.iter().position(|(name, _)| *name == job.name).unwrap_or_default();
        let mut verb = steps[step].1;
        let mut has_ended = step > 0;
        let is_own =
            |permit: &Value| subject.name.parse() == Ok(permit["permit"].as_u64().unwrap_or(0));
        let applied = job.applied_permits().find(|(_, permit)| is_own(permit));
        if let Some((own_verb, permit)) = applied.map(|(verb, permit)| (verb, permit.clone())) {
            (verb, has_ended, job.output) = (own_verb, own_verb == "revoked", permit);
        }
        // The subject may be a folder, or a token's name without its user.
        let token = job.output["user"].as_str().zip(job.output["name"].as_str());
        let name =
            job.param("path").map(str::to_owned).or(token.map(|it| format!("{}/{}", it.0, it.1)));
        let exact = Subject::new(subject.kind, name.as_ref().unwrap_or(&subject.name));
        if *subject.kind == kinds::FILE && !has_ended {
            let is_later = |it: &Record| it.is_ok() && it.at() > job.at() && exact.is_concerned(it);
            if let Some(deletion) = question.jobs_named(["bucket_delete"], "", 10, is_later)?.pop()
            {
                (job, verb, has_ended) = (deletion, "deleted the bucket of", true);
            }
        }
        let cluster = question.source.live_cluster().filter(|_| question.until.is_none());
        let end = match expiry_of(&job).filter(|expiry| *expiry <= question.to) {
            _ if has_ended => String::new(),
            Some(expiry) => format!("expired at {expiry}"),
            None if cluster.is_none_or(|cluster| !cluster.has_lapsed(&exact)) => String::new(),
            None if job.output["uses"].is_u64() => "is used up, or no longer valid".to_owned(),
            None => "is no longer valid".to_owned(),
        };
        let deed = |thing: &str| capitalise(&job.clause(&format!("{verb} {thing}")));
        let sentence = match end.is_empty() {
            true => {
                let bytes = job.output["bytes"].as_u64().filter(|_| !has_ended);
                let size = bytes.map(|bytes| format!(" with {bytes} bytes")).unwrap_or_default();
                format!("{}.", deed(&(exact.title(&question.names) + &size)))
            }
            false => format!("{} {end}. {}.", self.title(&exact), deed("it")),
        };
        let is_creation = !has_ended;
        Ok(Some(LastChange { job, has_ended: has_ended || !end.is_empty(), is_creation, sentence }))
    }

    pub fn tell_change(
        &mut self,
        subject: &Subject,
        change: &LastChange,
    ) -> Result<(), TimelineError> {
        if self.has_told(&change.job) {
            return Ok(());
        }
        self.say(change.sentence.clone());
        self.causes(&change.job)?;
        if change.has_ended && change.is_creation {
            self.lost_rights(subject, &change.job)?;
        }
        Ok(())
    }

    /// A token ends with its user's login, and a permit also when a holder who has issued it loses
    /// a group. Only the first such loss has ended it, and only if it had not expired by then.
    fn lost_rights(&mut self, grant: &Subject, creation: &Record) -> Result<(), TimelineError> {
        let question = self.question;
        let issuer = creation.output["by"].as_str().map(|name| format!("users/{name}"));
        let mut losses = Vec::new();
        for account in (grant.kind.uses)(&creation.output) {
            let is_loss = |change: &Change| {
                change.op == ChangeOp::Remove && change.path == account
                    || change.value == Some(false.into())
                    || issuer.as_ref() == Some(&account)
                        && change.path[account.len()..].contains("group")
                        && takes_away(change)
            };
            let mut filter = question.until_then();
            filter.since = Some(creation.at());
            let is_wanted =
                |job: &Record| narrow_changes_to_path(&job.change, &account).iter().any(is_loss);
            losses.extend(question.search(filter, &account, LOSSES_MAX, is_wanted)?.pop());
        }
        let first = losses.into_iter().min_by_key(|job| job.at());
        let first = first.filter(|job| expiry_of(creation).is_none_or(|end| job.at() < end));
        first.iter().try_for_each(|job| self.job(&format!("{} ended when", self.title(grant)), job))
    }

    /// Says how a subject is now: by the flags in its entries, and by what only the cluster knows.
    pub fn conditions(&mut self, subject: &Subject) -> Result<Present, TimelineError> {
        let question = self.question;
        if question.until.is_some() || !question.sees_all {
            return Ok(Present::default());
        }
        let cluster = question.source.live_cluster();
        let state = cluster.map(|it| it.describe_state(subject)).unwrap_or_default();
        let is_observed = !state.is_empty();
        self.say_all(state);
        for node in cluster.map(|it| it.awaited_nodes(subject)).unwrap_or_default() {
            let outage = faults::all_outages(question, Some(node))?.pop();
            let text = outage.filter(|it| it.to.is_none()).map(|it| it.text(&question.names));
            let name = name_of(&question.names, node);
            self.say(text.unwrap_or_else(|| format!("{name} does not answer now")) + ".");
        }
        self.flags(subject)?;
        if *subject.kind == kinds::DATABASE {
            let prefix = format!("{}{}:", kinds::BACKUP_PREFIX, subject.name);
            let schedules = question.value(kinds::SCHEDULE.section)?.unwrap_or_default();
            let names = schedules.as_object().into_iter().flat_map(|all| all.keys());
            for name in names.filter(|name| name.starts_with(&prefix)) {
                self.flags(&Subject::new(&kinds::SCHEDULE, name))?;
            }
        }
        self.say_all(cluster.into_iter().flat_map(|it| it.describe_condition(subject)));
        let problems =
            self.sentences.iter().filter_map(|it| it.strip_prefix(PROBLEM_NOW)).collect();
        Ok(Present { is_observed, problems })
    }

    fn flags(&mut self, subject: &Subject) -> Result<(), TimelineError> {
        let question = self.question;
        for (field, state) in subject.kind.conditions {
            let path = format!("{}/{field}", subject.entry().unwrap_or_default());
            let Some(state) = question.value(&path)?.as_ref().and_then(state) else { continue };
            let title = self.title(subject);
            let Some(job) = question.last_change(&path, None)? else {
                self.say(format!("{title} is {state}. The records do not show since when."));
                continue;
            };
            let verb = state.split(' ').next().unwrap_or_default();
            let deed = capitalise(&job.clause(&format!("{verb} it")));
            self.say(format!("{title} is {state}. {deed}."));
            self.causes(&job)?;
        }
        Ok(())
    }

    pub fn no_record(&self, subject: &Subject) -> Result<Symptom, TimelineError> {
        let entry = subject.entry().map(|entry| self.question.value(&entry)).transpose()?;
        let text = match entry.flatten() {
            Some(_) => format!(
                "{} exists now. The records that were read have no change of it.",
                self.title(subject)
            ),
            None => {
                format!("No record that was read has made or changed {subject}. Check the name.")
            }
        };
        Ok(Symptom::Said(text, None))
    }
}
