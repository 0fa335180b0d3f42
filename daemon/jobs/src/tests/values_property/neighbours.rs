//! The neighbours of the property *values*: a plan outlasts each change of paths that it does not
//! touch, and no mark of its own paths.

use crate::find_job;
use crate::tests::archive::ArchivingCluster;
use serde_json::{Value, json};
use tiebeam_testkit::SplitMixRng;

const HOLDER: &str = "alice";
/// The first path begins the second one's text, and both lie below one schema and one permit.
const SERVICES: [&str; 2] = ["app/all/a", "app/all/a-b"];

/// A call that changes only what is at or below `own`.
fn call(dice: &mut SplitMixRng, own: &str) -> (&'static str, &'static str, Value) {
    let (key, word) = (format!("k{}", dice.below(3)), dice.next_u64().to_string());
    let (leaf, user) = (format!("{own}/{key}"), ["root", HOLDER][dice.below(2) as usize]);
    let token = format!("{own}/page_token");
    match dice.below(8) {
        0 => (user, "config_set", json!({"path": leaf, "value": word})),
        1 => (user, "config_set", json!({"path": leaf, "value": word, "secrets": [leaf]})),
        2 => (user, "config_merge", json!({"path": own, "value": {key: word}})),
        3 => (user, "config_change", json!({"set": {&token: word}, "plain": [token]})),
        4 => (user, "config_delete", json!({"path": leaf})),
        5 => ("root", "config_move", json!({"from": leaf, "to": format!("{own}/m{word}")})),
        6 => ("root", "config_schema_set", json!({"path": own, "schema": {"title": word}})),
        _ => {
            let name = own.replace('/', "-");
            let values = json!({format!("{own}/port"): dice.below(999)});
            ("root", "cluster_apply", json!({"definition": {"name": name, "values": values}}))
        }
    }
}

pub fn run_case(seed: u64, steps: u64) {
    let (mut dice, mut real) = (SplitMixRng::new(seed), ArchivingCluster::new());
    let may = ["config_set", "config_merge", "config_delete"];
    let permit = json!({"to": HOLDER, "may": may, "paths": ["app/all"], "bytes_max": 100_000});
    let schema = json!({"additionalProperties": {"properties": {"k0": {"type": "string"}}}});
    real.run_ok("user_create", json!({"username": HOLDER, "userid": 1001, "group": "exausers"}));
    real.run_ok("permit_issue", permit);
    real.run_ok("config_schema_set", json!({"path": "app/all", "schema": schema}));
    for service in SERVICES {
        real.run_ok("config_set", json!({"path": service, "value": {"port": 1}}));
    }
    for step in 0..steps {
        let side = dice.below(2) as usize;
        let (user, job, params) = call(&mut dice, SERVICES[side]);
        let plan = real.cluster.plan(user, find_job(job).unwrap(), params.clone(), false);
        let (user, other_job, other) = call(&mut dice, SERVICES[1 - side]);
        real.run(user, other_job, &other, false);
        let is_current = real.cluster.state.are_config_reads_current(&plan.reads);
        assert!(is_current, "{job} {params} is stale after {other_job} {other}");

        let (own, key) = (SERVICES[side], format!("new{step}"));
        let params = json!({"path": own, "value": {&key: "clear"}});
        let plan = real.cluster.plan("root", find_job("config_merge").unwrap(), params, false);
        real.run_ok("config_schema_set", json!({"path": own, "secrets": [format!("{own}/{key}")]}));
        assert!(!real.cluster.state.are_config_reads_current(&plan.reads), "a mark was missed");
    }
}
