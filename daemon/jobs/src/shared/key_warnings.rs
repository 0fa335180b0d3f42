//! Warns of what a new cluster key revokes, and of what a removed node keeps.

use crate::Run;
use crate::framework::error::list_some;
use tiebeam_core::feature_level::ROTATION;

const NAMED_MAX: usize = 20;

pub(crate) fn warn_of_one_time_secrets(run: &Run) {
    let state = run.state();
    let now = run.caller_and_time().now;
    let waiting =
        state.credentials.iter().filter(|(_, it)| it.unexpired_one_time_secret_hash(now).is_some());
    let users = Vec::from_iter(waiting.map(|(user, _)| user));
    if !users.is_empty() && state.feature_level >= ROTATION {
        run.warn(format!(
            "the new cluster key revokes the one-time secrets of {}: set their passwords with \
             `tiebeam user passwd`",
            list_some(&users, NAMED_MAX)
        ));
    }
}

/// A learner may have been a voter, and every node can decrypt every database's password.
pub(crate) fn warn_of_kept_keys(run: &Run, nodes: &[u32]) {
    let state = run.state();
    let mut kept = vec!["the CA's key, if it has been a voter (`tiebeam cert rotate prepare`)"];
    if !state.databases.is_empty() {
        kept.push(
            "each database's superuser password (`tiebeam db configure db_name: NAME \
             new_superuser_password: true`)",
        );
    }
    if !state.api_tokens.is_empty() {
        kept.push("the API tokens of its time");
    }
    run.warn(format!(
        "if you do not trust the disk of node {}, replace what it keeps: {}, and the secrets that \
         `tiebeam cert info` lists. The manual has the steps under \"A node or a backup was \
         stolen\"",
        list_some(nodes, NAMED_MAX),
        kept.join(", ")
    ));
    warn_of_one_time_secrets(run);
}
