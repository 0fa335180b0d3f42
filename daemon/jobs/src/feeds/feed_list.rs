//! `feed_list`: lists the notification feeds, each with the position in the job history up to which
//! it has delivered messages.

use super::feed_config::{self, configured_feeds};
use crate::framework::environment::TaskKind;
use crate::shared::owners;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config::path::path;
use tiebeam_core::feed_cursor::SECTION;
use tiebeam_core::job::declaration::Declaration;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "feed_list",
        group: feed_config::DECLARATION.group,
        summary: "List the notification feeds and their progress",
        description: "Returns `[{name, as, to, what, cursor, behind, error}]`. `behind` counts \
            records of all kinds, and can be up to 5 seconds out of date.",
        since_level: feed_config::DECLARATION.since_level,
        ..Declaration::READ
    },
    run: |run| Box::pin(feed_list(run)),
};

async fn feed_list(run: Run) -> Result<Value, JobError> {
    let state = run.state();
    let paused = state.paused_feeds();
    let caller = run.caller_and_time();
    let mut feeds = configured_feeds(&state);
    feeds.retain(|_, feed| {
        state.may_issue_permits(caller.user)
            || owners::owned(&state, caller).any(|(_, team, _)| feed.team.as_deref() == Some(team))
    });
    let rows = feeds.into_iter().map(|(name, feed)| {
        let pause = paused.contains(&name).then(|| "a restore has paused it: run feed_set".into());
        let pause = pause.or(feed.stoppage(&state, caller.now));
        let mut row = json!({
            "name": name,
            "as": feed.form,
            "to": feed.receiver,
            "what": state.config.redacted_value(&path(&[SECTION, &name, "what"])),
            "cursor": state.feed_cursor(&name),
            "behind": state.chain.index.saturating_sub(state.feed_cursor(&name)),
            "error": run.cluster().last_background_task_error(TaskKind::Feed, &name).or(pause),
        });
        if let Some(team) = feed.team {
            row["team"] = team.into();
        }
        row
    });
    Ok(rows.collect())
}
