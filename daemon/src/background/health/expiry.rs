//! The problems and metrics of API tokens and permits.

use crate::engine::Engine;
use crate::engine::gauges::Gauges;
use tiebeam_core::State;
use tiebeam_core::access::api_tokens::ApiToken;
use tiebeam_history::timeline::Problem;
use tiebeam_proto::time::Time;

fn token_count(engine: &Engine, state: &State, test: fn(&ApiToken, Time) -> bool) -> usize {
    let now = engine.proposer.wall_now();
    state.api_tokens.values().filter(|token| test(token, now)).count()
}

/// The problems of API tokens and permits, each as a key and a text. Every user can read the texts,
/// so they have only counts.
pub(super) fn expiry_problems(engine: &Engine, state: &State) -> Vec<(&'static str, String)> {
    let mut problems = Vec::new();
    if let count @ 1.. = token_count(engine, state, ApiToken::expires_soon) {
        let text = format!("API tokens in use that expire within 14 days: {count}. See token_list");
        problems.push(("api_token", text));
    }
    if let count @ 1.. = token_count(engine, state, ApiToken::is_overdue) {
        let text = format!("expired API tokens that are still presented: {count}. See token_list");
        problems.push(("api_token_expired", text));
    }
    let now = engine.proposer.wall_now();
    if let count @ 1.. = state.permits.issued.values().filter(|it| it.expires_soon(now)).count() {
        let text = format!(
            "permits for paths that expire within 14 days: {count}. See permit_list, issue new \
             ones, and revoke these"
        );
        problems.push(("permit", text));
    }
    problems
}

/// A service must not stop on the day that somebody leaves, so such a token keeps working.
pub(super) fn leaver_problem(engine: &Engine, state: &State) -> Option<Problem> {
    let known = state
        .api_tokens
        .values()
        .filter(|it| state.is_token_of_leaver(it, engine.now_for_expiry()));
    let names = Vec::from_iter(known.map(|it| format!("{}/{} by {}", it.user, it.name, it.issuer)));
    let text = |which: String| {
        format!(
            "API tokens whose issuer may no longer make them: {which}. Replace and revoke them; \
             see token_list"
        )
    };
    let problem = Problem::new("api_token_leaver", text(names.len().to_string()));
    (!names.is_empty()).then(|| problem.for_administrators(text(names.join(", "))))
}

pub(super) fn add_gauges(engine: &Engine, state: &State, gauges: &mut Gauges) {
    let count =
        token_count(engine, state, |token, now| token.expires_soon(now) || token.is_overdue(now));
    let help = "API tokens that are in use and expire within 14 days";
    gauges.count("api_tokens_expiring", help, count);
}
