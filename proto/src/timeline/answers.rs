//! Answers: what was asked for, in the first lines.

use super::outages::{Outage, outages};
use super::rows::{self, RowKind, shown};
use super::{Names, Placed, Row, Seen};
use crate::Outcome;
use crate::record::Change;
use crate::time::Time;
use std::collections::BTreeMap;

/// Failures that an answer names.
const NAMED: usize = 3;

/// A node that was killed was last known to be there up to this much before.
const LAST_THERE_US: i64 = 6_000_000;

/// What went wrong, and how much happened.
pub fn in_general(placed: &[Placed], rows: &[Row], names: &Names) -> Vec<String> {
    let all = outages(placed);
    let wrong = all.iter().filter(|outage| !outage.is_meant || outage.heir.is_some());
    let mut answers: Vec<String> = all_off(&all, names).into_iter().collect();
    answers.extend(wrong.map(|outage| outage.text(names)));
    answers.extend(problems(placed, names));
    answers.push(counts(rows));
    answers
}

/// The time in which no node was there, if there was one.
fn all_off(outages: &[Outage], names: &Names) -> Option<String> {
    let last =
        |node: &u32| outages.iter().rfind(|outage| outage.node == *node && outage.has_started);
    let off: Vec<&Outage> = names.keys().map(last).collect::<Option<_>>()?;
    let from = off.iter().filter_map(|outage| outage.from).max()?;
    let to = off.iter().filter_map(|outage| outage.to).min()?;
    (to.0 - from.0 > LAST_THERE_US).then(|| format!("All nodes were off from {from} to {to}."))
}

/// Problems that were not solved.
fn problems(placed: &[Placed], names: &Names) -> Vec<String> {
    let mut open: BTreeMap<(Option<u32>, Option<&str>), &Placed> = BTreeMap::new();
    for one in placed {
        let key = (one.seen.node, one.seen.reason.as_deref());
        match one.seen.event.as_deref() {
            Some("problem") => drop(open.insert(key, one)),
            Some("solved") => drop(open.remove(&key)),
            // What a node had before it started is over.
            Some("started") => open.retain(|(node, _), _| *node != one.seen.node),
            _ => {}
        }
    }
    let text = |one: &&Placed| {
        let node = one.seen.node.map(|node| super::name_of(names, node)).unwrap_or_default();
        format!("{node}, since {}: {}", one.time, one.seen.text.as_deref().unwrap_or_default())
    };
    open.values().map(text).collect()
}

fn many(count: u64, one: &str, more: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { more })
}

/// How much of each kind there was, failures by who and from where.
pub fn counts(rows: &[Row]) -> String {
    let of = |kind| rows.iter().filter(|row| row.kind == kind).map(|row| row.count).sum::<u64>();
    let mut parts = Vec::new();
    let mut add = |count: u64, one: &str, more: &str| {
        if count > 0 {
            parts.push(many(count, one, more));
        }
    };
    add(of(RowKind::Failed), "job failed", "jobs failed");
    add(of(RowKind::Change), "change", "changes");
    add(of(RowKind::Act), "act on nodes", "acts on nodes");
    parts.extend(failed_logins(rows));
    let unnamed: u64 =
        rows.iter().filter(|row| row.what == "suppressed").map(|row| row.count).sum();
    parts
        .extend((unnamed > 0).then(|| format!("{unnamed} attempts from too many sources to name")));
    match (parts.is_empty(), rows.is_empty()) {
        (true, true) => "Nothing happened.".to_owned(),
        (true, false) => "No job changed anything or failed.".to_owned(),
        (false, _) => format!("{}.", parts.join(", ")),
    }
}

fn failed_logins(rows: &[Row]) -> Vec<String> {
    let mut failures: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    for row in rows.iter().filter(|row| row.what == "login_failed") {
        *failures.entry((&row.who, &row.text)).or_default() += row.count;
    }
    let mut failures: Vec<_> = failures.into_iter().collect();
    failures.sort_by_key(|((user, _), count)| (*user != "root", std::cmp::Reverse(*count)));
    let rest: u64 = failures.iter().skip(NAMED).map(|(_, count)| count).sum();
    let mut texts: Vec<String> = failures
        .iter()
        .take(NAMED)
        .map(|((who, source), count)| {
            format!("{} as {who} from {source}", many(*count, "failed login", "failed logins"))
        })
        .collect();
    if rest > 0 {
        texts.push(many(rest, "other failed login", "other failed logins"));
    }
    texts
}

/// Who gave a path its value, and what was there before. `made` are the jobs that changed it, the
/// newest first; `now` is the value.
pub fn of_path(path: &str, now: Option<&str>, made: &[&Seen]) -> Vec<String> {
    let value = now.unwrap_or("nothing");
    let Some(last) = made.first() else {
        return vec![format!("{path} is {value} now; no change of it up to then was found.")];
    };
    let mut answer = format!("{value} since {}: {}.", last.at(), author(last));
    if let Some(change) = last.change.iter().find(|change| touches(change, path)) {
        let old = change.old.as_ref().map_or_else(|| "nothing".to_owned(), shown);
        let old = if change.path == path { old } else { format!("{} was {old}", change.path) };
        let by = made.get(1).map(|one| format!(": {}", author(one))).unwrap_or_default();
        answer.push_str(&format!(" Before that {old}{by}."));
    }
    vec![answer]
}

/// Who did it, by which job, and why.
fn author(seen: &Seen) -> String {
    let parts = [seen.user.as_ref(), seen.job.as_ref(), seen.reason.as_ref()];
    parts.into_iter().flatten().map(String::as_str).collect::<Vec<_>>().join(", ")
}

/// Whether a change is at, above or below a path.
pub fn touches(change: &Change, path: &str) -> bool {
    let within = |inner: &str, outer: &str| {
        let rest = inner.strip_prefix(outer);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/') || outer.is_empty())
    };
    within(&change.path, path) || within(path, &change.path)
}

/// The last outage or problem of a node, and what ran there when that began.
pub fn of_node(node: u32, placed: &[Placed], names: &Names) -> Vec<String> {
    let own = |outage: &Outage| outage.node == node;
    let mut answers = Vec::new();
    if let Some(outage) = outages(placed).into_iter().rfind(own) {
        let ran = outage.from.into_iter().flat_map(|from| ran_at(placed, node, from));
        let ran: Vec<String> = ran.collect();
        let cause = match (ran.is_empty(), &outage.why, outage.is_meant) {
            (false, ..) => format!(". Then ran there: {}", ran.join("; ")),
            (true, None, false) if outage.has_started => ". No cause is on record".to_owned(),
            _ => String::new(),
        };
        answers.push(format!("{}{cause}.", outage.text(names)));
    }
    let own_rows = |one: &Placed| one.seen.node == Some(node);
    let own: Vec<Placed> = placed.iter().filter(|one| own_rows(one)).cloned().collect();
    answers.extend(problems(&own, names));
    if answers.is_empty() {
        answers.push(format!("{} was there all the time.", super::name_of(names, node)));
    }
    answers
}

/// Jobs of which a command ran on a node at a moment, and had not ended well by then.
fn ran_at(placed: &[Placed], node: u32, at: Time) -> impl Iterator<Item = String> {
    let there = move |one: &&Placed| {
        one.seen.job.is_some()
            && one.seen.commands_on(node).any(|command| {
                let begun = command.started.is_some_and(|started| started <= at);
                let ended = command.ended.is_some_and(|ended| ended < at);
                begun && !ended
            })
    };
    placed.iter().filter(there).map(|one| format!("{} {}", one.seen.name, author(&one.seen)))
}

/// What a user did, and what was refused.
pub fn of_user(user: &str, rows: &[Row]) -> Vec<String> {
    let own = rows.iter().filter(|row| row.who == user);
    let count = |wanted: &dyn Fn(&Row) -> bool| -> u64 {
        own.clone().filter(|row| wanted(row)).map(|row| row.count).sum()
    };
    let changes = count(&|row| row.kind == RowKind::Change);
    let acts = count(&|row| row.kind == RowKind::Act);
    let refused = count(&|row| row.what == "denied" || row.text.starts_with("declined"));
    let logins = count(&|row| row.what == "login");
    let failed = count(&|row| row.what == "login_failed");
    vec![format!(
        "{user}: {}, {}, {} refused, {}, {}.",
        many(changes, "change", "changes"),
        many(acts, "act on nodes", "acts on nodes"),
        refused,
        many(logins, "login", "logins"),
        many(failed, "failed login", "failed logins"),
    )]
}

/// What a job is to be compared with.
#[derive(Default)]
pub struct Compared<'a> {
    /// The last one of its kind that went well.
    pub worked: Option<&'a Seen>,
    /// Changes since of what it locks, newest first.
    pub changed: Vec<&'a Seen>,
    /// Nodes of it that have another version since.
    pub upgraded: Vec<String>,
}

/// How a job ended; of one that failed when it worked last, and what is different since.
pub fn of_job(job: &Seen, compared: &Compared<'_>, names: &Names) -> Vec<String> {
    let (id, name) = (job.job.as_deref().unwrap_or_default(), &job.name);
    if job.outcome == Some(Outcome::Ok) {
        let done = rows::changes(&job.change);
        let done = if done.is_empty() { String::new() } else { format!(": {done}") };
        return vec![format!("{name} {id} went well at {}{done}.", job.at())];
    }
    if job.outcome.is_none() {
        return vec![format!("{name} {id} has not ended; it was submitted at {}.", job.at())];
    }
    let failed = rows::failure(job, job.outcome, names);
    let Some(worked) = compared.worked else {
        return vec![format!("{name} {failed}. It never worked before, as far as is known.")];
    };
    let worked_id = worked.job.as_deref().unwrap_or_default();
    let mut answers =
        vec![format!("{name} {failed}. It worked last at {} ({worked_id}).", worked.at())];
    for made in &compared.changed {
        let (what, who) = (rows::changes(&made.change), author(made));
        answers.push(format!("Changed since, of what it uses: {what} ({who})."));
    }
    answers.extend(compared.upgraded.iter().map(|text| format!("Different since: {text}.")));
    if answers.len() == 1 {
        answers.push("Of what it uses nothing was changed since.".to_owned());
    }
    answers
}
