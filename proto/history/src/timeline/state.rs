//! States a subject's present condition: since when, by whom and why.

use super::answer::Answer;
use super::kinds;
use super::record::Record;
use super::source::TimelineError;
use super::subject::Subject;
use tiebeam_proto::record::{Change, ChangeOp};
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::{narrow_changes_to_path, rows};

const LOSSES_MAX: usize = 100;

/// The last job that made, changed or ended a subject.
pub(super) struct LastChange {
    pub job: Record,
    pub has_ended: bool,
    pub is_creation: bool,
    sentence: String,
}

impl Answer<'_> {
    fn title(&self, subject: &Subject) -> String {
        let node = subject.name.parse().ok().filter(|_| *subject.kind == kinds::NODE);
        let name = node.and_then(|id| self.question.names.get(&id)).unwrap_or(&subject.name);
        format!("The {} {name}", subject.kind.name.replace('_', " "))
    }

    pub fn last_change(&self, subject: &Subject) -> Result<Option<LastChange>, TimelineError> {
        let Some(entry) = subject.entry() else { return self.last_lifecycle_step(subject) };
        let Some(job) = self.question.last_change(&entry, None)? else { return Ok(None) };
        let op = job.change.iter().find(|change| change.path == entry).map(|change| change.op);
        let (verb, detail) = match op {
            Some(ChangeOp::Add) if *subject.kind != kinds::SETTING => ("added", String::new()),
            Some(ChangeOp::Remove) => ("deleted", String::new()),
            _ => ("last changed", format!(": {}", rows::changes(&job.change))),
        };
        let former = job.change[0].old.as_ref().and_then(|old| old["name"].as_str());
        let node = former.filter(|_| *subject.kind == kinds::NODE && verb == "deleted");
        let sentence = format!(
            "{} was {verb} at {} ({}){detail}.",
            node.map_or_else(|| self.title(subject), |name| format!("The node {name}")),
            job.at(),
            job.author()
        );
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
        let is_own = |permit: &serde_json::Value| {
            subject.name.parse() == Ok(permit["permit"].as_u64().unwrap_or(0))
        };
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
                (job, verb, has_ended) = (deletion, "deleted with its bucket", true);
            }
        }
        let expiry =
            ["expires", "until"].iter().find_map(|key| Time::parse(job.output[key].as_str()?));
        let cluster = question.source.live_cluster().filter(|_| question.until.is_none());
        let end = match expiry.filter(|expiry| *expiry <= question.to) {
            _ if has_ended => String::new(),
            Some(expiry) => format!(" expired at {expiry}. It"),
            None if cluster.is_none_or(|cluster| !cluster.has_lapsed(&exact)) => String::new(),
            None if job.output["uses"].is_u64() => " is used up, or no longer valid. It".to_owned(),
            None => " is no longer valid. It".to_owned(),
        };
        let sentence =
            format!("{}{end} was {verb} at {} ({}).", self.title(&exact), job.at(), job.author());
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

    /// A token ends with its user's login, and a permit also with its issuer's group.
    fn lost_rights(&mut self, grant: &Subject, creation: &Record) -> Result<(), TimelineError> {
        let question = self.question;
        for account in (grant.kind.uses)(&creation.output) {
            let is_loss = |change: &Change| {
                change.op == ChangeOp::Remove && change.path == account
                    || change.value == Some(false.into())
                    || *grant.kind == kinds::PERMIT
                        && change.path[account.len()..].contains("group")
            };
            let mut filter = question.until_then();
            filter.since = Some(creation.at());
            let is_wanted =
                |job: &Record| narrow_changes_to_path(&job.change, &account).iter().any(is_loss);
            if let Some(job) = question.search(filter, &account, LOSSES_MAX, is_wanted)?.pop() {
                self.job(
                    &format!("{} depended on {account}, and then came", self.title(grant)),
                    &job,
                )?;
            }
        }
        Ok(())
    }

    /// Says what is unusual now: a flag in the subject's entry, or what only the cluster knows.
    pub fn conditions(&mut self, subject: &Subject) -> Result<(), TimelineError> {
        let question = self.question;
        if question.until.is_some() || !question.sees_all {
            return Ok(());
        }
        for (field, state) in subject.kind.conditions {
            let path = format!("{}/{field}", subject.entry().unwrap_or_default());
            let Some(state) = question.value(&path)?.as_ref().and_then(state) else { continue };
            let title = self.title(subject);
            let Some(job) = question.last_change(&path, None)? else {
                self.say(format!("{title} is {state}. The records do not show since when."));
                continue;
            };
            self.say(format!("{title} is {state} since {} ({}).", job.at(), job.author()));
            self.causes(&job)?;
        }
        if let Some(cluster) = question.source.live_cluster() {
            self.say_all(cluster.describe_condition(subject));
        }
        Ok(())
    }

    pub fn no_record(&mut self, subject: &Subject) -> Result<(), TimelineError> {
        let entry = subject.entry().map(|entry| self.question.value(&entry)).transpose()?;
        self.say(match entry.flatten() {
            Some(_) => format!(
                "{} exists now. The records that were read have no change of it.",
                self.title(subject)
            ),
            None => {
                format!("No record that was read has made or changed {subject}. Check the name.")
            }
        });
        Ok(())
    }
}
