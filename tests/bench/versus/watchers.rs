//! Measures one change of a key that many clients watch, each on its own connection to the leader.
//!
//! Tiebeam's watchers have a token and a permit, and make the calls of `config_watch`. etcd's keep
//! a Watch stream open. CPU time is that of all members, less their idle use.

use crate::client::{Connection, Connector};
use crate::system::System;
use crate::writer::Writer;
use crate::{etcd, grpc, median};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The path that a [`Writer`] changes.
const PATH: &str = "app/bench/c0";
const POLL_S: u64 = 300;
/// CPU time is counted in ticks of 10 ms, so it is summed over many changes.
const CHANGES: usize = 20;
/// The pause after a change, in which the server reads the last calls. Its CPU time counts.
const PAUSE: Duration = Duration::from_millis(100);
const IDLE_SAMPLE: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(60);

enum Watcher {
    /// The connection, and the last entry of the last answer to `events`.
    Tiebeam(Box<Connection>, Value),
    Etcd(Box<grpc::Stream>),
}

impl Watcher {
    async fn of_tiebeam(connector: &Connector) -> Watcher {
        let mut connection = connector.connect().await;
        let params = json!([{"path": PATH, "known": ""}, 0]);
        let call = json!({"jsonrpc": "2.0", "id": 1, "method": "events", "params": params});
        let answer: Value =
            serde_json::from_slice(connection.post(&call.to_string()).await).expect("JSON");
        // An older build refuses `known`. Without a digest, a change takes four calls.
        let mut watcher = Watcher::Tiebeam(Box::new(connection), answer["result"][0].clone());
        watcher.prepare().await;
        watcher
    }

    /// Makes the calls that come before the waiting one.
    async fn prepare(&mut self) {
        if let Watcher::Tiebeam(connection, last) = self
            && last["digest"].is_null()
        {
            *last = events(connection, json!({"path": PATH}), 0).await;
            read(connection).await;
        }
    }

    async fn next_value(&mut self) -> Value {
        match self {
            Watcher::Tiebeam(connection, last) if last["digest"].is_null() => {
                events(connection, json!({"path": PATH, "since": last["cursor"]}), POLL_S).await;
                read(connection).await
            }
            Watcher::Tiebeam(connection, last) => {
                let filter = json!({"path": PATH, "known": last["digest"]});
                *last = events(connection, filter, POLL_S).await;
                last["value"].take()
            }
            Watcher::Etcd(stream) => Value::from(etcd::watched_value(&stream.message().await)),
        }
    }

    async fn report_changes(mut self, reports: mpsc::Sender<Report>) {
        loop {
            let value = self.next_value().await;
            let served = Instant::now();
            self.prepare().await;
            if reports.send(Report { value, served, waiting: Instant::now() }).await.is_err() {
                return;
            }
        }
    }
}

async fn events(connection: &mut Connection, filter: Value, seconds: u64) -> Value {
    let mut entries = connection.call("events", json!([filter, seconds])).await;
    entries.as_array_mut().and_then(Vec::pop).expect("the last entry has the cursor")
}

async fn read(connection: &mut Connection) -> Value {
    let params = json!(["config_get", {"params": {"path": PATH}, "volatile": true}]);
    connection.call("job_exec", params).await["result_output"].take()
}

/// What one watcher got, when it got it, and when it began to wait again.
struct Report {
    value: Value,
    served: Instant,
    waiting: Instant,
}

/// Returns a connector with the token of a new user who may read only [`PATH`].
async fn service_login(mut connector: Connector) -> Connector {
    let mut admin = connector.connect().await;
    let user =
        json!({"username": "web", "userid": 3100, "group": "exausers", "login_enabled": true});
    let mut result = Value::Null;
    for (job, params) in [
        ("user_create", user),
        ("permit_issue", json!({"to": "web", "may": ["config_get"], "paths": [PATH]})),
        ("token_create", json!({"username": "web", "name": "bench"})),
    ] {
        result = admin.call("job_exec", json!([job, {"params": params}])).await;
        assert_eq!(result["result_code"], 0, "{result}");
    }
    let token = result["result_output"]["token"].as_str().expect("a token");
    connector.authorization = format!("Bearer {token}");
    connector
}

async fn connect(system: &System<'_>, leader: usize, count: usize) -> Vec<Watcher> {
    let mut watchers = Vec::new();
    match system {
        System::Tiebeam(nodes) => {
            let connector = service_login(nodes.connectors().swap_remove(leader)).await;
            for _ in 0..count {
                watchers.push(Watcher::of_tiebeam(&connector).await);
            }
        }
        System::Etcd(etcd) => {
            for _ in 0..count {
                watchers.push(Watcher::Etcd(Box::new(etcd.watch(leader).await)));
            }
        }
    }
    watchers
}

/// Makes one change. Returns the milliseconds until all have its value, and until all wait again.
async fn change(
    writer: &Writer,
    number: usize,
    reports: &mut mpsc::Receiver<Report>,
    count: usize,
) -> [f64; 2] {
    // Above the numbers that the loads may have left in the key.
    let number = 1_000_000_000 + number;
    let expected = Value::from(format!("{number:0128}"));
    let begin = Instant::now();
    writer.clone().write(number).await.expect("the leader accepts a change");
    let (mut served, mut waiting) = (begin, begin);
    for _ in 0..count {
        let report = timeout(TIMEOUT, reports.recv()).await.ok().flatten();
        let report = report.expect("each watcher sees the change");
        assert_eq!(report.value, expected);
        served = served.max(report.served);
        waiting = waiting.max(report.waiting);
    }
    sleep(PAUSE).await;
    [served, waiting].map(|end| (end - begin).as_secs_f64() * 1e3)
}

/// Returns the mean CPU time of a change, and the medians of the two times of [`change`].
async fn measure(system: &System<'_>, count: usize) -> [f64; 3] {
    let leader = system.leader().await;
    let (sender, mut reports) = mpsc::channel(count);
    let mut tasks = JoinSet::new();
    for watcher in connect(system, leader, count).await {
        tasks.spawn(watcher.report_changes(sender.clone()));
    }
    let writer = Writer::connect(system, leader).await;
    change(&writer, 0, &mut reports, count).await;
    let (begin, cpu_before) = (Instant::now(), system.cpu_ms());
    let mut times = Vec::new();
    for number in 1..=CHANGES {
        times.push(change(&writer, number, &mut reports, count).await);
    }
    let (elapsed, cpu_after) = (begin.elapsed(), system.cpu_ms());
    sleep(IDLE_SAMPLE).await;
    let idle_ms = (system.cpu_ms() - cpu_after) * elapsed.div_duration_f64(IDLE_SAMPLE);
    tasks.shutdown().await;
    [
        (cpu_after - cpu_before - idle_ms) / CHANGES as f64,
        median(times.iter().map(|time| time[0])),
        median(times.iter().map(|time| time[1])),
    ]
}

pub async fn compare(systems: &[System<'_>], count: usize) {
    let mut rows = Vec::new();
    for system in systems {
        rows.push(measure(system, count).await);
    }
    let of_etcd = systems.iter().position(|system| matches!(system, System::Etcd(_)));
    let etcd_cpu_ms = of_etcd.map_or(f64::NAN, |nth| rows[nth][0]);
    println!("one change for {count} watchers, ms");
    println!("    CPU | / etcd | all have it | all wait again | system");
    for (system, [cpu_ms, served, waiting]) in systems.iter().zip(rows) {
        let (ratio, name) = (cpu_ms / etcd_cpu_ms, system.name());
        println!("{cpu_ms:>7.1} | {ratio:>6.2} | {served:>11.1} | {waiting:>14.1} | {name}");
    }
}
