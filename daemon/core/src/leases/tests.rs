use super::*;
use crate::access::permits::Permit;
use crate::apply::cluster_recovery::{ClusterRecoveryKind, ClusterRecoveryParams};
use crate::config::path::ConfigPath;
use crate::fixture::{apply_next_entry, archived_records, single_node_state};
use crate::initial_state::user_config_entry;
use crate::{ApplyResult, Body, state_snapshot};
use serde_json::{Value, json};
use tiebeam_proto::keys::Verb;
use tiebeam_proto::limits::{LOCK_VALUE_BYTES_MAX, SESSIONS_MAX};

const KEY: &str = "locks/shop/a/.lock";

/// `shop` and `mate` may lock below `locks/shop`, and `bank` below `locks/bank`.
struct Site {
    state: State,
    records: Vec<String>,
}

fn path(text: &str) -> ConfigPath {
    ConfigPath::from_unchecked(text)
}

fn step(verb: Verb, key: &str) -> Operation {
    Operation { verb, key: key.to_owned(), ..Operation::default() }
}

impl Site {
    fn new() -> Site {
        let mut state = single_node_state();
        for (id, (user, own)) in (1..).zip([("shop", "shop"), ("mate", "shop"), ("bank", "bank")]) {
            let entry = user_config_entry(2000 + id, "exausers", &[]);
            state.config = state.config.set(&path(&format!("users/{user}")), &entry, 1).unwrap();
            let (to, by, paths) = (user.into(), "admin".into(), vec![format!("app/locks/{own}")]);
            let permit = Permit { to, by, may: vec![RIGHT.into()], paths, ..Permit::default() };
            state.permits.issue(id as u64, &permit, 0).unwrap();
        }
        Site { state, records: Vec::new() }
    }

    fn run(&mut self, user: &str, step: Step) -> Result<Vec<Shown>, Cause> {
        let proposal = LeaseProposal { user: user.into(), address: "10.0.0.1".into(), step };
        let before = self.state.leases.clone();
        let (result, effects) = apply_next_entry(&mut self.state, Body::Lease(proposal.into()));
        for record in archived_records(effects) {
            let record: Value = serde_json::from_slice(&record.canonical).unwrap();
            let words = ["user", "reason"].map(|name| record[name].as_str().unwrap_or("took it"));
            self.records.push(words.join(": "));
        }
        let ApplyResult::Lease(result) = result else { panic!("{result:?}") };
        assert!(result.is_ok() || self.state.leases == before, "a refusal has changed something");
        result.map_err(|it| it.cause)
    }

    fn write(&mut self, user: &str, step: Operation) -> Result<(), Cause> {
        self.run(user, Step::Transact(vec![step])).map(drop)
    }

    fn session(&mut self, user: &str, id: &str, delay_ms: u64, deletes: bool) {
        let terms = Terms { ttl_ms: 10_000, delay_ms, deletes, ..Terms::default() };
        self.run(user, Step::Create { id: id.into(), terms }).unwrap();
    }

    fn with(&mut self, user: &str, verb: Verb, id: &str) -> Result<(), Cause> {
        self.write(user, Operation { session: id.into(), ..step(verb, KEY) })
    }

    fn acquire(&mut self, user: &str, id: &str, slots: u32) -> Result<u64, Cause> {
        let terms = Terms { ttl_ms: 10_000, ..Terms::default() };
        let shown =
            self.run(user, Step::Acquire { id: id.into(), terms, key: KEY.into(), slots })?;
        Ok(shown[0].key.holders.iter().find(|it| *it.session == *id).unwrap().fence)
    }

    fn expire(&mut self, term: u64) {
        let leases = &self.state.leases;
        let sessions = leases.sessions.iter().map(|(id, it)| (id.clone(), it.index)).collect();
        let delays = leases.delays.iter().map(|(key, it)| (key.clone(), it.index)).collect();
        self.run("", Step::Expire(Expiry { term, sessions, delays, ends_pause: true })).unwrap();
    }

    fn assert_empty(&self) {
        let counter = self.state.leases.counter;
        assert_eq!(self.state.leases, Leases { counter, ..Leases::of_new_cluster() });
    }
}

#[test]
fn a_session_holds_a_key_as_in_consul() {
    let mut site = Site::new();
    site.session("shop", "a", 0, false);
    site.session("mate", "b", 0, false);
    for (user, verb, id, result, lock_index) in [
        ("shop", Verb::Lock, "a", Ok(()), 1),
        ("shop", Verb::Lock, "a", Ok(()), 1),
        ("mate", Verb::Lock, "b", Err(Cause::Unmet), 1),
        ("mate", Verb::Unlock, "b", Err(Cause::Unmet), 1),
        ("mate", Verb::Unlock, "a", Err(Cause::Forbidden), 1),
        ("mate", Verb::Lock, "gone", Err(Cause::NoSession), 1),
        ("bank", Verb::Get, "", Err(Cause::Forbidden), 1),
        ("shop", Verb::CheckSession, "a", Ok(()), 1),
        ("shop", Verb::Unlock, "a", Ok(()), 1),
        ("shop", Verb::CheckSession, "a", Err(Cause::Unmet), 1),
        ("mate", Verb::Lock, "b", Ok(()), 2),
        ("shop", Verb::Set, "", Ok(()), 0),
        ("mate", Verb::CheckSession, "b", Ok(()), 0),
    ] {
        let found = (site.with(user, verb, id), site.state.leases.keys[KEY].lock_index);
        assert_eq!(found, (result, lock_index), "{user} {verb:?} {id}");
    }
    site.with("shop", Verb::Delete, "").unwrap();
    let told = ["shop: took it", "shop: released", "mate: took it", "mate: deleted by shop"];
    assert_eq!(site.records, told);
    site.expire(1);
    site.assert_empty();
}

#[test]
fn a_destroy_delays_the_next_holder() {
    let mut site = Site::new();
    site.session("shop", "a", 5000, true);
    site.with("shop", Verb::Lock, "a").unwrap();
    assert_eq!(site.run("bank", Step::Destroy { id: "a".into() }), Err(Cause::Forbidden));
    site.run("mate", Step::Destroy { id: "a".into() }).unwrap();
    assert!(site.state.leases.keys.is_empty());
    assert_eq!(site.acquire("mate", "b", 1), Err(Cause::Unmet));
    site.expire(0);
    assert_eq!(site.acquire("mate", "b", 1), Err(Cause::Unmet), "void in another term");
    site.expire(1);
    site.acquire("mate", "b", 1).unwrap();
    assert_eq!(site.records, ["shop: took it", "shop: destroyed by mate", "mate: took it"]);
}

#[test]
fn only_its_holder_or_its_time_ends_a_native_lock() {
    let mut site = Site::new();
    let first = site.acquire("shop", "a", 2).unwrap();
    assert_eq!(site.acquire("shop", "a", 2), Ok(first), "a repeated call");
    assert_eq!(site.acquire("mate", "b", 3), Err(Cause::Invalid));
    assert!(site.acquire("mate", "b", 2).unwrap() > first);
    assert_eq!(site.acquire("mate", "c", 2), Err(Cause::Unmet));
    site.session("mate", "consul", 0, false);
    assert_eq!(site.with("mate", Verb::Lock, "consul"), Err(Cause::Unmet));
    assert_eq!(site.with("shop", Verb::Unlock, "a"), Err(Cause::Invalid));
    for verb in [Verb::Set, Verb::Delete, Verb::DeleteTree] {
        assert_eq!(site.with("admin", verb, ""), Err(Cause::Invalid), "{verb:?}");
    }
    assert_eq!(site.run("mate", Step::Release { id: "a".into() }), Err(Cause::Forbidden));
    site.run("mate", Step::Destroy { id: "a".into() }).unwrap();
    assert_eq!(site.acquire("mate", "c", 2), Err(Cause::Unmet), "it may still be at work");
    assert_eq!(site.acquire("shop", "a", 2), Err(Cause::NoSession));
    site.run("mate", Step::Release { id: "b".into() }).unwrap();
    site.expire(1);
    assert_eq!(site.records[2..], ["mate: released", "shop: broken by mate"]);
    site.assert_empty();
}

#[test]
fn a_transaction_does_all_or_nothing() {
    let mut site = Site::new();
    let steps = |last| Step::Transact(vec![step(Verb::Set, "locks/shop/x"), last]);
    for (last, cause) in [
        (step(Verb::Get, "locks/shop/absent"), Cause::Unmet),
        (step(Verb::CheckNotExists, "locks/shop/x"), Cause::Unmet),
        (step(Verb::Cas, "locks/shop/x"), Cause::Unmet),
        (step(Verb::Set, "locks/bank/x"), Cause::Forbidden),
        (step(Verb::GetTree, "locks/bank/"), Cause::Forbidden),
        (step(Verb::Set, "locks/shop/a\nb"), Cause::Invalid),
    ] {
        assert_eq!(site.run("shop", steps(last.clone())), Err(cause), "{last:?}");
    }
    assert_eq!(site.write("admin", step(Verb::Set, "shop/x")), Err(Cause::Invalid));
    site.write("admin", step(Verb::Set, "locks/shopping")).unwrap();
    assert_eq!(site.write("shop", step(Verb::DeleteTree, "locks/shop")), Err(Cause::Forbidden));
    let shown = site.run("shop", steps(step(Verb::GetTree, "locks/"))).unwrap();
    assert_eq!(Vec::from_iter(shown.iter().map(|it| &*it.name)), ["locks/shop/x"; 2]);
    assert_eq!(site.write("shop", step(Verb::GetTree, "locks/shop-env:")), Ok(()));
}

#[test]
fn a_full_store_still_elects_and_releases() {
    let mut site = Site::new();
    let large = |number| Operation {
        bytes: LOCK_VALUE_BYTES_MAX,
        ..step(Verb::Set, &format!("locks/shop/{number}"))
    };
    let stored = (0..).take_while(|number| site.write("shop", large(*number)).is_ok()).count();
    assert_eq!(stored, 7);
    site.write("shop", large(0)).unwrap();
    site.write("mate", large(7)).unwrap();
    site.session("shop", "a", 0, false);
    let small = |number| Operation { bytes: 4000, ..large(number) };
    assert!((8..).take_while(|number| site.write("shop", small(*number)).is_ok()).count() > 300);
    site.write("shop", step(Verb::Delete, "locks/shop/8")).unwrap();
    site.with("shop", Verb::Lock, "a").unwrap();
    let _ = (1000..)
        .take_while(|it| site.write("shop", Operation { bytes: 1, ..large(*it) }).is_ok())
        .count();
    site.with("shop", Verb::Unlock, "a").unwrap();
    (1..SESSIONS_MAX.0).for_each(|number| site.session("shop", &number.to_string(), 0, false));
    let more = Step::Create { id: "more".into(), terms: Terms::default() };
    assert_eq!(site.run("shop", more.clone()), Err(Cause::Full));
    site.run("bank", more).unwrap();
}

#[test]
fn prefixes_and_values_stay_apart() {
    let mut site = Site::new();
    site.write("shop", step(Verb::Set, KEY)).unwrap();
    site.state.config = site.state.config.set(&path("app/web/port"), &json!(80), 1).unwrap();
    let passes = |state: &State, at: &str, value: Value| {
        state.check_lock_prefixes(&state.config.set(&path(at), &value, 2).unwrap()).is_ok()
    };
    for (at, value, is_ok) in [
        ("app/locks/a", json!(1), false),
        ("app/locks", json!({"empty": {}}), true),
        ("app/locksmith", json!(1), true),
        (PREFIXES_PATH, json!(["locks/", "service/"]), true),
        (PREFIXES_PATH, json!(["locks/", "web/"]), false),
        (PREFIXES_PATH, json!(["locks/shop/"]), true),
        (PREFIXES_PATH, json!(["locks/bank/"]), false),
    ] {
        assert_eq!(passes(&site.state, at, value.clone()), is_ok, "{at} {value}");
    }
    let upgraded = State { leases: Leases::default(), ..single_node_state() };
    assert!(passes(&upgraded, "app/locks/a", json!(1)) && !upgraded.is_lock_key(KEY));
    assert!(["", "/", "a", "/a/", "a//b/"].iter().all(|it| !is_prefix(it)) && is_prefix("a/b/"));
}

#[test]
fn a_restore_ends_all_sessions_and_repeats_no_fence() {
    for drop_secrets in [false, true] {
        let mut site = Site::new();
        site.write("shop", step(Verb::Set, "locks/shop/state")).unwrap();
        site.acquire("shop", "a", 1).unwrap();
        site.state = state_snapshot::decode(&state_snapshot::encode(&site.state)).unwrap();
        let (name, address, key_hash, by, reason, facts, floor) = Default::default();
        let (cause, term, node, wall) = (ClusterRecoveryKind::Restored, 1, 11, Time(1 << 50));
        let restore = ClusterRecoveryParams {
            cause,
            term,
            node,
            name,
            address,
            key_hash,
            by,
            wall,
            reason,
            facts,
            floor,
            drop_secrets,
        };
        site.state.reset_to_single_node_cluster(&restore).unwrap();
        let indexes = site.state.leases.keys.values().map(|it| it.modify_index > 1 << 50);
        assert_eq!(Vec::from_iter(indexes), [true][..usize::from(!drop_secrets)]);
        assert_eq!(site.acquire("mate", "b", 1), Err(Cause::Unmet));
        site.expire(1);
        assert!(site.acquire("mate", "b", 1).unwrap() > 1 << 50);
    }
}

#[test]
fn a_session_has_few_keys_and_their_delays_count() {
    let mut site = Site::new();
    site.session("shop", "a", 60_000, true);
    let lock =
        |number| Operation { session: "a".into(), ..step(Verb::Lock, &format!("{KEY}{number}")) };
    assert_eq!((0..).take_while(|number| site.write("shop", lock(*number)).is_ok()).count(), 1000);
    let bytes = site.state.leases.total.bytes;
    site.state.leases.break_session("a", "admin");
    assert_eq!(site.write("shop", lock(0)), Err(Cause::NoSession));
    site.run("shop", Step::Destroy { id: "a".into() }).unwrap();
    assert_eq!((site.state.leases.keys.len(), site.state.leases.total.bytes), (0, bytes));
    site.expire(1);
    site.assert_empty();
}

#[test]
fn a_broken_session_can_still_release() {
    let mut site = Site::new();
    site.session("shop", "a", 60_000, false);
    site.with("shop", Verb::Lock, "a").unwrap();
    site.state.leases.break_session("a", "admin");
    site.with("shop", Verb::Unlock, "a").unwrap();
    site.session("mate", "b", 0, false);
    site.with("mate", Verb::Lock, "b").unwrap();
}
