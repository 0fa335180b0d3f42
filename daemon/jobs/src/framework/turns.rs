//! Which servers may install a change now. Servers with the same user and template share their
//! turns: one goes first, and then a batch at a time, until one fails.
//!
//! The next values may still have the bad one. So the failed server is the *canary*: it tries them
//! first, and the others wait until it has passed, is gone, or is passed over by a retry.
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

/// The servers that were well until the present values came.
pub fn harmed_servers(servers: &[Server]) -> Vec<&Server> {
    let mut dead = BTreeMap::<_, Vec<_>>::new();
    for server in servers.iter().filter(|it| has_died_in_turn(it)) {
        dead.entry(rollout_of(server)).or_default().push(server);
    }
    let dead = dead.into_values().filter(|all| all.len() >= DEATHS_MAX).flatten();
    servers.iter().filter(|it| has_broken(it)).chain(dead).collect()
}

fn group_of(server: &Server) -> (&str, &str) {
    (&server.watcher.user, &server.watcher.report.template)
}

/// The running servers that have stopped a change, and have passed with no values since.
fn canaries<'a>(servers: impl Iterator<Item = &'a Server> + Clone) -> Vec<&'a Server> {
    let has_died = |it: &Server| it.is_since_last_retry(it.watcher.report.died.as_ref());
    let mut deaths = BTreeMap::<_, usize>::new();
    for server in servers.clone().filter(|it| has_died(it)) {
        *deaths.entry(group_of(server)).or_default() += 1;
    }
    let has_stopped_change = |it: &&Server| {
        it.is_since_last_retry(it.watcher.report.broke.as_ref())
            || has_died(it) && deaths[&group_of(it)] >= DEATHS_MAX
    };
    let is_unwell = |it: &&Server| it.is_running() && it.state != ServerState::Current;
    servers.filter(has_stopped_change).filter(is_unwell).collect()
}

/// Whether `server` would get a change with which `failed` has not passed. Servers that also read
/// paths of their own may have other changes since.
fn follows(server: &Server, failed: &Server) -> bool {
    let passed = server.watcher.report.good_revision.max(failed.watcher.report.good_revision);
    let is_untried = |(path, revision): (&String, &u64)| {
        Some(*revision) > passed && failed.present.revisions.contains_key(path)
    };
    rollout_of(server) == rollout_of(failed)
        || group_of(server) == group_of(failed) && server.present.revisions.iter().any(is_untried)
}

/// The servers whose failure stops the present values.
pub fn culprits(servers: &[Server]) -> Vec<&Server> {
    let is_failing_again = |it: &&Server| it.state == ServerState::Failing && !has_broken(it);
    let mut all = harmed_servers(servers);
    all.extend(canaries(servers.iter()).into_iter().filter(is_failing_again));
    all
}

/// Sets `held_up_by`. A culprit itself may try again, because its fault may have passed.
pub fn mark_held_up(servers: &mut [Server]) {
    let culprits = culprits(servers);
    let first = BTreeSet::from_iter(canaries(servers.iter()).into_iter().map(std::ptr::from_ref));
    let held_up_by = |server: &Server| {
        let is_waiting = server.state == ServerState::Behind
            && server.watcher.report.batch.is_some()
            && !is_in_turn(server);
        let is_culprit = has_broken(server)
            || has_died_in_turn(server)
            || first.contains(&std::ptr::from_ref(server));
        if !is_waiting || is_culprit {
            return None;
        }
        culprits.iter().find(|it| follows(server, it)).map(|it| it.watcher.report.host.clone())
    };
    let marks = Vec::from_iter(servers.iter().map(held_up_by));
    servers.iter_mut().zip(marks).for_each(|(server, mark)| server.held_up_by = mark);
}

/// How many servers have not begun to install the values that `culprit` has failed with.
pub fn count_spared(servers: &[Server], culprit: &Server) -> usize {
    servers.iter().filter(|it| it.held_up_by.is_some() && follows(it, culprit)).count()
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
            groups.entry(group_of(server)).or_default().push(server);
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
        let canaries = canaries(group.iter().copied());
        waiting.retain(|server| {
            canaries.iter().any(|it| std::ptr::eq(*it, *server))
                || !canaries.iter().any(|it| follows(server, it))
        });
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
            let present =
                Present { version: "v2".to_owned(), revision: 2, written: 2, ..Present::default() };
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
            (json!({"tried": "v2", "error": "x", "broke": "v1:0"}), ""),
            (json!({"tried": "v2", "error": "x", "broke": "v2:0", "harm_revision": 1}), ""),
            (json!({"tried": "v2", "error": "x", "broke": "v1:7"}), "1"),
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
    fn a_server_that_has_failed_tries_the_next_values_first() {
        let waits = json!({"wants": "v2"});
        let (broke, died) = (json!({"error": "x", "broke": "v1:0"}), json!({"died": "v1:0"}));
        let with = |report: &Value, key: &str, value: Value| {
            let mut report = report.clone();
            report[key] = value;
            report
        };
        let asks = |report| with(report, "wants", json!("v2"));
        for (reports, next) in [
            ([&waits, &waits, &asks(&broke)], "2"),
            ([&waits, &waits, &broke], ""),
            ([&waits, &waits, &with(&broke, "is_silent", json!(true))], "0"),
            ([&waits, &waits, &with(&broke, "stopped", json!(true))], "0"),
            ([&waits, &waits, &with(&asks(&broke), "broke", json!("v1:7"))], "0"),
            ([&waits, &waits, &asks(&died)], "0"),
            ([&waits, &died, &asks(&died)], "2"),
        ] {
            assert_eq!(grant(&mut Turns::default(), &reports), next, "{reports:?}");
        }
    }

    #[test]
    fn a_server_with_a_path_of_its_own_waits_only_for_a_shared_change() {
        let server = |host: &str, shared: u64, own: u64, mut report: Value| {
            (report["host"], report["template"]) = (json!(host), json!("shop"));
            (report["batch"], report["good_revision"]) = (json!("1"), json!(5));
            let report = serde_json::from_value(report).unwrap();
            let revisions = [("app/all".to_owned(), shared), (format!("app/{host}"), own)].into();
            let (version, revision) = ("v2".to_owned(), shared.max(own));
            let present = Present { version, revision, revisions, ..Present::default() };
            Server::new(Watcher { report, ..Watcher::default() }.into(), 0, present.into())
        };
        for (shared, expected) in [(6, Some("a")), (4, None)] {
            let mut servers = [
                server("a", shared, 7, json!({"tried": "v2", "error": "x", "broke": "v1:0"})),
                server("b", shared, 8, json!({"wants": "v2"})),
            ];
            mark_held_up(&mut servers);
            assert_eq!(servers[1].held_up_by.as_deref(), expected);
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
