//! `what_happened`: the answer first, and below it everything in the order in which it happened.

use super::running;
use crate::error::{invalid, within};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tiebeam_core::act::PastAct;
use tiebeam_core::declaration::{Declaration, Param, Params, Type};
use tiebeam_core::{Path, State, level};
use tiebeam_proto::time::Time;
use tiebeam_proto::timeline::answers::{self, Compared, touches};
use tiebeam_proto::timeline::rows::shown;
use tiebeam_proto::timeline::{Names, Placed, Row, Seen, in_order, rows};
use tiebeam_proto::{RpcError, canonical};

/// How far back it looks if nobody says.
const DEFAULT_US: i64 = 3_600_000_000;
/// Rows that are given if nobody says.
const LIMIT: usize = 200;
/// Revisions that are looked through for the changes of a path.
const SCAN_MAX: usize = 20_000;
const PAGE: usize = 200;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "what_happened",
        group: "history",
        summary: "Tell what happened, the answer first, then everything in order",
        description: "Returns `{answers, rows, left_out, from, to}`. A row is `{time, kind, who, \
                      what, text, job, reason, count, log, record}`; successful reads have none. \
                      `about` is a path (`app/web`), a node, a device, a user or a job's id; if a \
                      name is several of them, write `user:eve`, `node:n12`, `device:n12` or \
                      `path:app`. Without `since` \
                      it looks back an hour, and for a path as far as the history goes. `off_s` \
                      says by how much the clock was ahead that a time was corrected from. Who may \
                      not see all jobs gets their own.",
        params: &[
            Param::may("about", Type::Line, "a path, node, user or job: app/web, n12, 11.951"),
            Param::may("since", Type::Line, "only what happened then or later, RFC 3339"),
            Param::may("until", Type::Line, "only what happened then or before, RFC 3339"),
            Param::may("limit", Type::Int, "rows at most, the newest, 1 to 1000; 200 if not given"),
        ],
        users: &[],
        groups: &[],
        everyone: true,
        examples: &["{}", r#"{"about": "app/web", "since": "2026-12-01T00:00:00Z"}"#],
        precheck: check,
        since_level: level::RECORDED,
        ..Declaration::READ
    },
    run: |run| Box::pin(what_happened(run)),
};

fn check(params: &Params) -> Result<(), RpcError> {
    for name in ["since", "until"] {
        let text = params.get(name).and_then(Value::as_str);
        if text.is_some_and(|text| Time::parse(text).is_none()) {
            let error = invalid(name, format!("`{name}` must be an RFC 3339 time"));
            return Err(error.hint("for example 2026-12-23T04:00:00Z"));
        }
    }
    within(params, "limit", 1..=1000)
}

/// What is asked about.
enum About {
    Everything,
    Path(Path),
    Node(u32),
    Device(String),
    User(String),
    Job(String),
}

impl About {
    /// Whether a running job belongs into the answer. In general a whole stands for its parts.
    fn concerns(&self, job: &tiebeam_core::Job) -> bool {
        let (record, aim) = (&job.record, job.aim());
        match self {
            About::Everything => record.part_of().is_none(),
            About::User(user) => *record.user == **user && record.part_of().is_none(),
            About::Device(device) => {
                Seen::read(&canonical::of_sorted(record)).is_about_device(device)
            }
            About::Node(node) => {
                aim.is_some_and(|aim| aim.member == Some(*node))
                    || aim.is_none() && record.commands.iter().any(|one| one.node == *node)
            }
            About::Path(_) | About::Job(_) => false,
        }
    }

    fn read(run: &Run, names: &Names) -> Result<About, JobError> {
        let Some(text) = run.text("about") else { return Ok(About::Everything) };
        let state = run.state();
        let node = |name: &str| {
            let named = names.iter().find(|(_, own)| *own == name).map(|(node, _)| *node);
            named.or_else(|| name.parse().ok())
        };
        let path = |text: &str| Path::parse(text).ok().filter(|path| !path.is_root());
        let unknown = |what: &str| JobError::failed(format!("there is no {what}"));
        match text.split_once(':') {
            Some(("user", name)) => return Ok(About::User(name.to_owned())),
            Some(("device", name)) => return Ok(About::Device(name.to_owned())),
            Some(("job", id)) => return Ok(About::Job(id.to_owned())),
            Some(("node", name)) => {
                return node(name).map(About::Node).ok_or_else(|| unknown(text));
            }
            Some(("path", at)) => return path(at).map(About::Path).ok_or_else(|| unknown(text)),
            _ => {}
        }
        if tiebeam_core::job::parse_job_id(text).is_some() {
            return Ok(About::Job(text.to_owned()));
        }
        // Whether another user exists is nobody's business who sees only their own jobs.
        let may_know = text == run.caller() || state.sees_every_job(run.caller());
        let is_user = may_know && state.credential_revision(text).is_some();
        let known_node = node(text).filter(|node| names.contains_key(node));
        let known_path =
            path(text).filter(|at| text.contains('/') || state.config.get(at).is_some());
        match (is_user, known_node, known_path) {
            (true, None, None) => Ok(About::User(text.to_owned())),
            (false, Some(node), None) => Ok(About::Node(node)),
            (false, None, Some(path)) => Ok(About::Path(path)),
            (false, None, None) if may_know && state.config.at(&["devices", text]).is_some() => {
                Ok(About::Device(text.to_owned()))
            }
            (false, None, None) => Err(JobError::failed(format!(
                "{text} is no path, node, user or job. Give a path from its top, such as \
                 app/web/port. For something deleted, write user:{text}, node:{text} or path:{text}"
            ))),
            _ => Err(JobError::failed(format!(
                "{text} is several things: write user:{text}, node:{text} or path:{text}"
            ))),
        }
    }
}

/// The names of the nodes that are in the configuration.
fn names(state: &State) -> Names {
    let nodes = state.config.at(&["nodes"]).and_then(|nodes| nodes.as_map());
    let nodes = nodes.into_iter().flat_map(|nodes| nodes.iter());
    nodes.filter_map(|(id, node)| Some((id.parse().ok()?, node.text("name")?.to_owned()))).collect()
}

/// What happened in a time, for a caller.
struct Story {
    placed: Vec<Placed>,
    rows: Vec<Row>,
}

impl Story {
    async fn read(run: &Run, names: &Names, since: Time, until: Time) -> Result<Story, JobError> {
        let off_us = run.world().clock_error_us();
        let mut placed = in_order(run.world().records(since, off_us).await?, off_us);
        let sees_all = run.state().sees_every_job(run.caller());
        placed.retain(|one| {
            (since..=until).contains(&one.time) && (sees_all || sees(run, &one.seen))
        });
        let rows = rows(&placed, names);
        Ok(Story { placed, rows })
    }

    fn rows_of(self, fits: impl Fn(&&Placed) -> bool) -> Vec<Row> {
        let own: BTreeSet<u64> = self.placed.iter().filter(fits).map(|one| one.index).collect();
        self.rows.into_iter().filter(|row| own.contains(&row.record)).collect()
    }
}

async fn what_happened(run: Run) -> Result<Value, JobError> {
    let state = run.state();
    // The clock of this node may be off.
    let now = Time(run.world().now().0 - run.world().clock_error_us());
    let names = names(&state);
    let time = |name: &str| run.text(name).and_then(Time::parse);
    // The clock of another node may be a little ahead.
    let (to, until) = (time("until").unwrap_or(now), time("until").unwrap_or(Time(i64::MAX)));
    let since = time("since");
    let from = since.unwrap_or(Time(to.0 - DEFAULT_US));
    let about = About::read(&run, &names)?;
    let is_partial = !state.sees_every_job(run.caller()) && !matches!(about, About::Job(_));
    let running = running::answer(&run, until, |job| about.concerns(job));
    // A device's last act that has ended says little while the next one runs.
    let leads = matches!(about, About::Device(_));
    let (mut answers, mut rows, from) = match about {
        About::Everything => {
            let story = Story::read(&run, &names, from, until).await?;
            (answers::in_general(&story.placed, &story.rows, &names), story.rows, from)
        }
        About::Node(node) => {
            let story = Story::read(&run, &names, from, until).await?;
            let answers = answers::of_node(node, &story.placed, &names);
            (answers, story.rows_of(|one| is_of(one, node)), from)
        }
        About::Device(device) => {
            let story = Story::read(&run, &names, from, until).await?;
            let rows = story.rows_of(|one| one.seen.is_about_device(&device));
            (vec![last_act(&state, &device), answers::counts(&rows)], rows, from)
        }
        About::User(user) => {
            let story = Story::read(&run, &names, from, until).await?;
            let answers = answers::of_user(&user, &story.rows);
            (answers, story.rows.into_iter().filter(|row| row.who == user).collect(), from)
        }
        About::Path(path) => {
            let (answers, rows) = of_path(&run, &names, &path, since, until)?;
            (answers, rows, since.unwrap_or_default())
        }
        About::Job(id) => of_job(&run, &names, &id).await?,
    };
    // A change that waits for its stamp has no record yet.
    rows.iter_mut().filter(|row| row.record > state.chain.index).for_each(|row| row.record = 0);
    if is_partial {
        // Any other answer would draw conclusions from what the caller does not see.
        answers = vec![format!("You see only your own jobs. {}", answers::counts(&rows))];
    }
    if let Some(running) = running {
        answers.insert(if leads && !is_partial { 0 } else { answers.len() }, running);
    }
    let left_out = rows.len().saturating_sub(limit(&run));
    Ok(json!({
        "answers": answers,
        "rows": rows.iter().skip(left_out).collect::<Vec<_>>(),
        "left_out": left_out,
        "from": from,
        "to": to,
    }))
}

fn last_act(state: &State, device: &str) -> String {
    let Some(PastAct { job, user, aim, outcome, time, .. }) = state.acts_on(device).last() else {
        return format!("No act on {device} is known.");
    };
    format!(
        "The last act on {device} was {} by {user} at {time} ({job}): {}.",
        aim.verb,
        outcome.name()
    )
}

/// Whether something has to do with a node: it tells of it, or ran there.
fn is_of(one: &Placed, node: u32) -> bool {
    let seen = &one.seen;
    seen.node == Some(node)
        || seen.other == Some(node)
        || seen.job.is_some() && seen.commands_on(node).next().is_some()
}

fn sees(run: &Run, seen: &Seen) -> bool {
    run.state().sees_every_job(run.caller())
        || seen.job.is_some() && seen.user.as_deref() == Some(run.caller())
}

fn limit(run: &Run) -> usize {
    run.int("limit").and_then(|number| usize::try_from(number).ok()).unwrap_or(LIMIT)
}

/// The jobs that changed a path up to a time, the newest first: two for the answer, and one more
/// than the rows need.
fn made(run: &Run, path: &Path, since: Option<Time>, until: Time) -> Result<Vec<Seen>, JobError> {
    let mut below = run.state().config.revision_at(path).map(|last| last + 1);
    let mut found = Vec::new();
    for _ in 0..SCAN_MAX / PAGE {
        let page = run.world().revisions(below, PAGE)?;
        for record in &page {
            below = record.result.result_revision;
            let ended = record.stages.finished;
            if ended <= Some(until) && record.change.iter().any(|one| touches(one, path.as_str())) {
                found.push(Seen::read(&canonical::of_sorted(&**record)));
            }
            if found.len() >= 2 && (found.len() > limit(run) || ended < since) {
                return Ok(found);
            }
        }
        if page.is_empty() {
            break;
        }
    }
    Ok(found)
}

fn of_path(
    run: &Run,
    names: &Names,
    path: &Path,
    since: Option<Time>,
    until: Time,
) -> Result<(Vec<String>, Vec<Row>), JobError> {
    let made = made(run, path, since, until)?;
    let then = made.first().and_then(|last| last.result.result_revision);
    let config = match then.filter(|_| run.param("until").is_some()) {
        Some(revision) => run.world().tree_at(revision)?,
        None => run.state().config.clone(),
    };
    let value = config.value(path).map(|value| shown(&value));
    let answers = answers::of_path(path.as_str(), value.as_deref(), &Vec::from_iter(&made));
    let listed = made.into_iter().rev().filter(|seen| sees(run, seen) && Some(seen.at()) >= since);
    Ok((answers, rows(&in_order(listed.map(|seen| (0, seen)).collect(), 0), names)))
}

async fn of_job(
    run: &Run,
    names: &Names,
    id: &str,
) -> Result<(Vec<String>, Vec<Row>, Time), JobError> {
    let found = run.world().job(id)?.filter(|seen| sees(run, seen));
    let job = found.ok_or_else(|| JobError::failed(format!("there is no job {id}")))?;
    let at = job.at();
    let worked = match job.outcome {
        Some(tiebeam_proto::Outcome::Ok) | None => None,
        Some(_) => run.world().worked_before(&job)?.filter(|seen| sees(run, seen)),
    };
    let from = worked.as_ref().map_or(Time(at.0 - DEFAULT_US), Seen::at);
    let story = Story::read(run, names, from, at).await?;
    let uses = |seen: &&Placed| {
        let path = |lock: &String| lock.split_once(' ').map(|(_, path)| path.to_owned());
        let locks: Vec<String> = job.scheduling.locks.iter().filter_map(path).collect();
        ![Some(&job), worked.as_ref()].into_iter().flatten().any(|run| run.job == seen.seen.job)
            && seen.seen.change.iter().any(|change| locks.iter().any(|at| touches(change, at)))
    };
    let nodes: BTreeSet<u32> = job.commands.iter().map(|command| command.node).collect();
    let started = |one: &&Placed| {
        one.seen.is("started") && one.seen.node.is_some_and(|node| nodes.contains(&node))
    };
    let upgraded = |one: &Placed| {
        let name = tiebeam_proto::timeline::name_of(names, one.seen.node.unwrap_or_default());
        format!("{name} started at {}: {}", one.time, one.seen.text.as_deref().unwrap_or_default())
    };
    let compared = Compared {
        worked: worked.as_ref(),
        changed: story.placed.iter().rev().filter(uses).map(|one| &one.seen).collect(),
        upgraded: story.placed.iter().filter(started).map(upgraded).collect(),
    };
    let answers = answers::of_job(&job, &compared, names);
    Ok((answers, story.rows, from))
}
