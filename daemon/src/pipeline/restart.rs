//! `node_restart`'s question to a member: which run of the daemon this is, and perhaps to end it.

use crate::cluster::ask::{self, ANSWER_WAIT};
use crate::engine::Engine;
use crate::home::restart;
use tiebeam_jobs::world::Life;

/// Asks a member; `None` without an answer.
pub async fn ask(engine: &Engine, node: u32, ending: String) -> Option<Life> {
    if node == engine.identity.node_id {
        return Some(here(engine, &ending));
    }
    let member = engine.board.state().members.get(&node)?.raft_id;
    let answer =
        engine.cluster.ask(member, ask::post("/life".to_owned(), ending), ANSWER_WAIT).await;
    serde_json::from_slice(&answer.ok()?).ok()
}

/// The answer of this member.
pub fn here(engine: &Engine, ending: &str) -> Life {
    restart::begin(ending);
    Life {
        run: restart::run_id().to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        is_supervised: restart::is_supervised(),
        is_ready: engine.cluster.is_caught_up()
            && engine.cluster.leader().is_some()
            && !restart::is_wanted(),
    }
}
