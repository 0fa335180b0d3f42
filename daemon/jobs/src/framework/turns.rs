//! Which servers may install a change now. Servers with the same user and template share their
//! turns: one goes first, and then a batch at a time, until one fails.
//!
//! All that keeps a change from spreading is in the watchers' reports, so a new master knows it.

use super::servers::{Key, Server, ServerState};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_proto::batch::parse_size;

/// One server may die of anything.
const DEATHS_MAX: usize = 2;

/// The user, the template, and the revisions of the change and of its last retry.
type Rollout<'a> = (&'a str, &'a str, u64, u64);

fn rollout_of(server: &Server) -> Rollout<'_> {
    let Server { watcher, present, .. } = server;
    (&watcher.user, &watcher.report.template, present.revision, present.retried)
}

fn is_in_turn(server: &Server) -> bool {
    server.watcher.report.has_turn == Some(true) && server.is_running()
}

fn wants_turn(server: &Server) -> bool {
    server.watcher.report.wants.as_ref() == Some(&server.present.version) && server.is_running()
}

fn has_broken(server: &Server) -> bool {
    server.is_present_attempt(server.watcher.report.broke.as_ref())
}

fn has_died_in_turn(server: &Server) -> bool {
    let report = &server.watcher.report;
    server.is_present_attempt(report.died.as_ref())
        || report.has_turn == Some(true) && server.has_died()
}

/// The servers whose failure stops the present values.
pub fn culprits(servers: &[Server]) -> Vec<&Server> {
    let mut dead = BTreeMap::<_, Vec<_>>::new();
    for server in servers.iter().filter(|it| has_died_in_turn(it)) {
        dead.entry(rollout_of(server)).or_default().push(server);
    }
    let dead = dead.into_values().filter(|all| all.len() >= DEATHS_MAX).flatten();
    servers.iter().filter(|it| has_broken(it)).chain(dead).collect()
}

/// Sets `held_up_by`. A culprit itself may try again, because its fault may have passed.
pub fn mark_held_up(servers: &mut [Server]) {
    let culprits = culprits(servers).into_iter().rev();
    let hosts = BTreeMap::from_iter(culprits.map(|it| (rollout_of(it), &it.watcher.report.host)));
    let held_up_by = |server: &Server| {
        let is_waiting = server.state == ServerState::Behind
            && server.watcher.report.batch.is_some()
            && !is_in_turn(server);
        let is_culprit = has_broken(server) || has_died_in_turn(server);
        hosts.get(&rollout_of(server)).filter(|_| is_waiting && !is_culprit).map(|it| (*it).clone())
    };
    let marks = Vec::from_iter(servers.iter().map(held_up_by));
    servers.iter_mut().zip(marks).for_each(|(server, mark)| server.held_up_by = mark);
}

/// How many servers have not begun to install the values that `culprit` has failed with.
pub fn count_spared(servers: &[Server], culprit: &Server) -> usize {
    servers
        .iter()
        .filter(|it| it.held_up_by.is_some() && rollout_of(it) == rollout_of(culprit))
        .count()
}

/// What only the master knows.
#[derive(Default)]
pub struct Turns {
    /// The turns that have not ended, each with the version of its values.
    granted: BTreeMap<Key, String>,
    /// Those of them that the last decision has added.
    newest: BTreeSet<Key>,
    /// The rollouts in which a server has passed.
    proven: BTreeSet<(String, String, u64, u64)>,
}

impl Turns {
    /// Takes back a turn that has not reached its watcher, unless an earlier message may have.
    pub fn withdraw(&mut self, key: &Key) {
        if self.newest.contains(key) {
            self.granted.remove(key);
        }
    }

    /// Returns the servers that have a turn, and still ask for it. `may_ask` leaves out a watcher
    /// whose call has ended.
    pub fn grant<'a>(
        &mut self,
        servers: &'a [Server],
        may_ask: impl Fn(&Server) -> bool,
    ) -> Vec<&'a Server> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for server in servers.iter().filter(|it| it.watcher.report.batch.is_some()) {
            let (user, template, ..) = rollout_of(server);
            groups.entry((user, template)).or_default().push(server);
        }
        let before = std::mem::take(self);
        let each = groups.into_values().map(|group| self.grant_in_group(&before, &group, &may_ask));
        each.flatten().collect()
    }

    fn grant_in_group<'a>(
        &mut self,
        before: &Turns,
        group: &[&'a Server],
        may_ask: impl Fn(&Server) -> bool,
    ) -> Vec<&'a Server> {
        let owned = |(user, template, revision, retried): Rollout<'_>| {
            (user.to_owned(), template.to_owned(), revision, retried)
        };
        let mut proven = BTreeSet::from_iter(group.iter().map(|it| rollout_of(it)));
        proven.retain(|rollout| before.proven.contains(&owned(*rollout)));
        let (mut busy, mut waiting) = (Vec::new(), Vec::new());
        for &server in group {
            let key = server.watcher.key();
            let given = before.granted.get(&key);
            let is_on_its_way = given.is_some() && server.watcher.report.wants.as_ref() == given;
            if is_in_turn(server) || is_on_its_way && server.is_running() {
                self.granted.extend(given.map(|version| (key, version.clone())));
                busy.push(server);
            } else if given == Some(&server.present.version) && server.state == ServerState::Current
            {
                proven.insert(rollout_of(server));
            } else if wants_turn(server) && server.held_up_by.is_none() && may_ask(server) {
                waiting.push(server);
            }
        }
        // A server that is failing already would not show whether the change is good. The one with
        // the oldest values goes first, or frequent changes would never reach the last servers.
        waiting
            .sort_by_key(|it| (it.watcher.report.error.is_some(), it.watcher.report.good_revision));
        let size = group.iter().filter(|it| it.is_running()).count();
        for server in waiting {
            let batch = server.watcher.report.batch.as_ref().and_then(|it| parse_size(it, size));
            let rollout = rollout_of(server);
            if busy.len() < batch.unwrap_or(1)
                && (proven.contains(&rollout) || busy.iter().all(|it| rollout_of(it) != rollout))
            {
                self.granted.insert(server.watcher.key(), server.present.version.clone());
                self.newest.insert(server.watcher.key());
                busy.push(server);
            }
        }
        self.proven.extend(proven.into_iter().map(owned));
        busy.retain(|server| wants_turn(server) && may_ask(server));
        busy
    }
}

#[cfg(test)]
mod tests {
    use super::super::servers::{Present, Watcher};
    use super::*;
    use serde_json::{Value, json};

    /// The hosts are `0`, `1` and so on, and the present values are `v2`.
    fn grant(turns: &mut Turns, reports: &[&Value]) -> String {
        let server = |(host, report): (usize, &&Value)| {
            let mut report = (*report).clone();
            (report["host"], report["template"]) = (json!(host.to_string()), json!("shop"));
            report["batch"] = json!("50%");
            let age_ms = if report["is_silent"] == true { 100_000 } else { 0 };
            let report = serde_json::from_value(report).unwrap();
            let present = Present { version: "v2".to_owned(), revision: 2, written: 2, retried: 0 };
            Server::new(Watcher { report, ..Watcher::default() }.into(), age_ms, present.into())
        };
        let mut servers = Vec::from_iter(reports.iter().enumerate().map(server));
        mark_held_up(&mut servers);
        turns.grant(&servers, |_| true).iter().map(|it| it.watcher.report.host.as_str()).collect()
    }

    #[test]
    fn one_server_goes_first_and_its_end_decides_who_follows() {
        let waits = json!({"wants": "v2"});
        let failed = json!({"tried": "v2", "error": "x"});
        for (first, next) in [
            (waits.clone(), "0"),
            (json!({"installing": "v2", "has_turn": true}), ""),
            (json!({"tried": "v2"}), "12"),
            (json!({"tried": "v2", "error": "x", "broke": "v2:0"}), ""),
            (json!({"tried": "v2", "error": "x", "broke": "v1:0"}), "1"),
            (json!({"tried": "v2", "error": "x", "broke": "v2:0", "harm_revision": 1}), "1"),
            (failed, "1"),
            (json!({"installing": "v2", "has_turn": true, "stopped": true}), "1"),
            (json!({"installing": "v2", "has_turn": true, "is_silent": true}), "1"),
            (json!({"died": "v2:0"}), "1"),
        ] {
            let mut turns = Turns::default();
            assert_eq!(grant(&mut turns, &[&waits; 4]), "0");
            assert_eq!(grant(&mut turns, &[&first, &waits, &waits, &waits]), next, "{first}");
        }
    }

    #[test]
    fn a_new_master_knows_turns_and_failures_from_the_reports() {
        let waits = json!({"wants": "v2"});
        let dead = json!({"installing": "v2", "has_turn": true, "is_silent": true});
        let since = |revision: u64| json!({"wants": "v2", "good_revision": revision});
        let retries = json!({"tried": "v2", "error": "x", "broke": "v2:0", "wants": "v2"});
        for (reports, next) in [
            ([&json!({"installing": "v2", "has_turn": true}), &waits, &waits], ""),
            ([&json!({"tried": "v2"}), &waits, &waits], "1"),
            ([&dead, &json!({"died": "v2:0"}), &waits], ""),
            ([&waits, &retries, &waits], "1"),
            ([&json!({"wants": "v2", "error": "x"}), &waits, &waits], "1"),
            ([&since(7), &since(8), &since(5)], "2"),
            ([&json!({"wants": "v1"}), &waits, &waits], "1"),
        ] {
            assert_eq!(grant(&mut Turns::default(), &reports), next, "{reports:?}");
        }
    }
}
