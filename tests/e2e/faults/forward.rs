//! A stock client calls a forwarding node that stays up while the other nodes are partitioned and
//! killed. Every call must return or raise in time. Calls that raised are looked up in the history
//! afterwards.

use super::{GROUP, NamespacedCluster, call_node};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tiebeam_testkit::SplitMixRng;
use tiebeam_testkit::{assert_time_limit, seed};
use tiebeam_tests::cluster::is_confirmed_master;
use tiebeam_tests::prerequisites::need;
use tiebeam_tests::program::command;
use tiebeam_tests::{Options, run};

/// Duration of the client's run.
const CLIENT_RUN_TIME: Duration = Duration::from_secs(45);
/// Duration of the final loss of quorum.
const QUORUM_OUTAGE: Duration = Duration::from_secs(13);
const THREADS: u32 = 6;
/// An attempt that takes longer counts as hung. An attempt searches for a master for 6 s, plus the
/// time spent on masters that then failed. Two faults in a row can take over 15 s.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(30);

/// Partitions or kills one of the other nodes at a time, usually the master. Finally partitions
/// both for longer than a call waits.
fn inject_faults(site: &mut NamespacedCluster, stays: usize, until: Instant) -> String {
    let others = site.others(stays);
    let mut dice = SplitMixRng::new(seed(11));
    let mut cut = 0;
    let mut killed = 0;
    while Instant::now() < until {
        if is_confirmed_master(site.node(stays)) {
            // Hand over leadership, because a master would not forward any call.
            let kwargs = json!({"params": {"nids": [11 + others[0], 11 + others[1]]}});
            let _ = call_node(site.node(stays), "job_exec", &json!(["master_change", kwargs]));
        }
        let master = others.iter().copied().find(|other| is_confirmed_master(site.node(*other)));
        let one = master.unwrap_or(others[dice.below(2) as usize]);
        if dice.below(2) == 0 {
            site.net.isolate(one);
            std::thread::sleep(dice.millis(800, 4_000));
            site.net.heal();
            cut += 1;
        } else {
            site.cluster.nodes[one].kill9();
            std::thread::sleep(dice.millis(300, 2_500));
            site.run(one);
            killed += 1;
        }
        std::thread::sleep(dice.millis(300, 1_500));
    }
    others.iter().for_each(|other| site.net.isolate(*other));
    let outage = Instant::now();
    let node = site.node(stays);
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "job_exec", "params": ["node_list"]});
    let reply =
        node.connect().request("POST", "/", &node.admin(), &[], call.to_string().as_bytes());
    reply.expect("a call is answered while there is no quorum");
    std::thread::sleep(QUORUM_OUTAGE.saturating_sub(outage.elapsed()));
    site.net.heal();
    format!("{cut} partitions, {killed} kills, both others away for {QUORUM_OUTAGE:?}")
}

/// Maps each changed path in the history to the jobs that changed it.
fn jobs_by_path(site: &NamespacedCluster) -> BTreeMap<String, Vec<String>> {
    let (mut found, mut cursor) = (BTreeMap::<String, Vec<String>>::new(), Value::Null);
    let call = |method: &str, params: Value| {
        site.cluster.call(&site.cluster.admin(), method, params).expect("an answer")
    };
    loop {
        let filter = json!({"name": "config_set", "limit": 500, "cursor": cursor});
        let page = call("job_history", json!([filter]));
        for record in page["records"].as_array().into_iter().flatten() {
            let id = record["job"].as_str().expect("an id").to_owned();
            let info = call("job_info", json!([id]));
            let path = info["parameters"]["path"].as_str().expect("it has a path").to_owned();
            found.entry(path).or_default().push(id);
        }
        cursor = page["cursor"].clone();
        if cursor.is_null() {
            return found;
        }
    }
}

/// Prints the outcome of every call that raised, and returns the violations.
fn find_violations(calls: &[Value], history: &BTreeMap<String, Vec<String>>) -> Vec<String> {
    let none = Vec::new();
    let mut wrong = Vec::new();
    let mut raised: BTreeMap<(String, &str), u32> = BTreeMap::new();
    let mut keyed = 0;
    let mut again = 0;
    for call in calls {
        let path = call["path"].as_str().unwrap_or_default();
        let jobs = history.get(path).unwrap_or(&none);
        if jobs.len() > 1 {
            wrong.push(format!("{call} ran as {jobs:?}"));
        }
        let answered = call["job"].as_str();
        if let Some(job) = answered
            && !jobs.iter().any(|one| one == job)
        {
            wrong.push(format!("{call} is not in the history: {jobs:?}"));
        }
        if call["keyed"] == true {
            keyed += 1;
            again += u32::from(call["tries"].as_u64() > Some(1));
            continue;
        }
        if answered.is_none() {
            let error = call["errors"][0].as_str().unwrap_or_default().to_owned();
            let fate = if jobs.is_empty() { "did not happen" } else { "happened" };
            *raised.entry((error, fate)).or_default() += 1;
        }
    }
    println!("with request_id: {keyed} calls, {again} of them sent more than once");
    println!("without, raised error | in the history | calls");
    for ((error, fate), count) in &raised {
        println!("{error} | {fate} | {count}");
        let certain = ["Fault -32005", "Fault -32006", "ProtocolError 503", "ProtocolError 302"];
        if *fate == "happened" && certain.contains(&error.as_str()) {
            wrong.push(format!("{count} calls raised {error}, which says that nothing happened"));
        }
    }
    wrong
}

mod timed {
    use super::*;

    #[test]
    fn every_call_of_a_stock_client_returns_or_raises_in_time() {
        if !need(GROUP, &["python3", "-c", "import ssl, xmlrpc.client"]) {
            return;
        }
        let options = Options::default().fast_elections().set("rpc.on_follower", "forward");
        let Some(mut site) = NamespacedCluster::start(&options) else { return };
        let stays = site.follower();
        let node = site.node(stays);
        let path = format!("{}/e2e/stock_faults.py", env!("CARGO_MANIFEST_DIR"));
        let mut script = command("python3", &[&path, &node.address.to_string()]);
        script.arg(&node.ca_file).arg(&node.password);
        script.args([CLIENT_RUN_TIME.as_secs().to_string(), THREADS.to_string()]);
        let until = Instant::now() + CLIENT_RUN_TIME - QUORUM_OUTAGE - Duration::from_secs(6);
        // The script's thread inherits this thread's network namespace, the clients' one.
        let calling = std::thread::spawn(move || run(&mut script, ""));
        let disturbed = inject_faults(&mut site, stays, until);
        let ended = calling.join().expect("the script ends");
        assert_eq!(ended.code, 0, "{}", ended.err);
        site.wait_ready();
        let calls: Vec<Value> = ended
            .out
            .lines()
            .map(|line| serde_json::from_str(line).expect("a line of JSON"))
            .collect();
        let longest = calls.iter().filter_map(|call| call["longest"].as_f64()).fold(0.0, f64::max);
        println!("{disturbed}: {} calls, the longest try took {longest:.1} s", calls.len());
        // The client prints its calls in the order of their answers.
        for call in calls.iter().rev().filter(|call| call["job"].is_string()).take(THREADS as usize)
        {
            site.cluster.final_record(&call["job"]);
        }
        let history = jobs_by_path(&site);
        let wrong = find_violations(&calls, &history);
        assert_eq!(wrong, Vec::<String>::new());
        assert_time_limit("the longest attempt", Duration::from_secs_f64(longest), ATTEMPT_LIMIT);
        site.stop_and_compare();
    }
}
