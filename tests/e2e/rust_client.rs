//! Tests of the Rust client's typed methods and of its examples. The examples are modules here, so
//! that they need no binaries. The long tier runs their `main`.

#[expect(dead_code, reason = "only `run` is called")]
#[path = "../../client/examples/follow_values.rs"]
mod follow_values;
#[expect(dead_code, reason = "only `run` is called")]
#[path = "../../client/examples/search_history.rs"]
mod search_history;
#[expect(dead_code, reason = "only `run` is called")]
#[path = "../../client/examples/survive_failover.rs"]
mod survive_failover;

use futures_util::StreamExt;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;
use tiebeam::blocking::Client;
use tiebeam::{Error, EventFilter, JobFilter, Outcome, StartOptions};
use tiebeam_testkit::{PATIENCE, eventually};
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::{Options, TestNode};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Web {
    port: u16,
    host: Option<String>,
}

fn connect_async(nodes: &[TestNode]) -> tiebeam::Client {
    let builder = nodes.iter().fold(tiebeam::Client::builder(), |all, node| all.url(&node.url));
    let builder = builder.ca_file(&nodes[0].ca_file).retry_for(PATIENCE);
    builder.user("admin").password_file(&nodes[0].password_file).build().expect("a client")
}

fn connect(nodes: &[TestNode]) -> Client {
    Client::new(connect_async(nodes)).expect("a runtime")
}

/// Runs `work` on a thread, so that the wait for its result can have a deadline.
fn spawn<T: Send + 'static>(nodes: &[TestNode], work: fn(&Client) -> T) -> Receiver<T> {
    let client = connect(nodes);
    let (sender, receiver) = channel();
    std::thread::spawn(move || sender.send(work(&client)).is_ok());
    receiver
}

#[test]
fn the_examples_survive_the_death_of_the_master() {
    const COUNTER: &str = "app/example/counter";
    let mut cluster = TestCluster::start(3, &Options::default().fast_elections());
    let client = connect(&cluster.nodes);
    let master = cluster.master();
    let service = spawn(&cluster.nodes, follow_values::run);
    cluster.output("config_set", json!({"path": "app/example/service", "value": "no map"}));
    let counter = spawn(&cluster.nodes, survive_failover::run);
    eventually("the first change", || client.config_get::<u32>(COUNTER).is_ok());
    cluster.nodes[master].kill9();

    counter.recv_timeout(PATIENCE).expect("the counter ends").expect("no call fails");
    assert_eq!(client.config_get::<u32>(COUNTER).unwrap(), 20);
    assert!(service.try_recv().is_err(), "the service outlives a bad value and the master");
    let stop = json!({"path": "app/example/service", "value": {"stop": true}});
    cluster.final_record(&cluster.exec("config_set", stop)["result_jobid"]);
    service.recv_timeout(PATIENCE).expect("the service ends").expect("no call fails");

    let counting = JobFilter::default().name("config_set").with("where", json!({"path": COUNTER}));
    eventually("one job for each change", || {
        client.job_history(counting.clone(), 100).unwrap().len() == 20
    });
    search_history::run(&client).expect("a search");
}

#[test]
fn values_and_outputs_are_serde_types() {
    let nodes = [TestNode::start(Options::default())];
    let client = connect(&nodes);
    let options = StartOptions::default();
    let web = Web { port: 80, host: Some("shop".to_owned()) };
    client.config_set("app/web", &web, &options).unwrap();
    assert_eq!(client.config_get::<Web>("app/web").unwrap(), web);

    let wrong = client.config_get::<u16>("app/web/host").unwrap_err();
    assert!(matches!(wrong, Error::Type { .. }) && !wrong.retryable(), "{wrong}");
    assert_eq!(wrong.to_string(), "the value of app/web/host does not fit the type u16");
    let no_json = BTreeMap::from([((1, 2), 3)]);
    assert!(matches!(client.config_set("app/web", no_json, &options), Err(Error::Type { .. })));

    client.config_merge("app/web", json!({"host": null}), &options).unwrap();
    let params = json!({"path": "app/web"});
    let read: Web = client.output("config_get", params.clone(), &options).unwrap();
    assert_eq!(read, Web { port: 80, host: None });

    client.config_delete("app/web", &options).unwrap();
    assert_eq!(client.config_get::<Option<Web>>("app/web").unwrap(), None);
    assert!(matches!(client.config_get::<Web>("app/web"), Err(Error::Job(_))));
    assert_ne!(client.exec("config_get", params.clone(), &options).unwrap().result_code, 0);
    assert!(matches!(client.output::<Value>("config_get", params, &options), Err(Error::Job(_))));
}

async fn report(fence: u64) {
    tokio::task::yield_now().await;
    assert!(fence > 0);
}

async fn front_page(client: &tiebeam::Client) -> Result<(), Error> {
    let params = json!({"path": "app/web/port", "value": 8080});
    let change = client.run("config_set", params, &StartOptions::default()).await?;
    println!("job {} made revision {:?}", change.result_jobid, change.result_revision);

    let mut port = client.watch::<u16>("app/web/port");
    assert_eq!(port.next().await?, 8080);
    client.config_set("app/web/port", 8443, &StartOptions::default()).await?;
    assert_eq!(port.next().await?, 8443);

    let lock = client.lock("report", &tiebeam::LockOptions::default()).await?;
    tokio::select! {
        () = report(lock.fence()) => {}
        () = lock.lost() => eprintln!("the lock is lost"),
    }
    lock.release().await?;

    let options = StartOptions { request_id: Some("deploy-4711".into()), ..Default::default() };
    let params = json!({"path": "app/web/release", "value": 4711});
    let job = loop {
        match client.start("config_set", params.clone(), &options).await {
            Err(error) if error.retryable() => tokio::time::sleep(Duration::from_secs(1)).await,
            answer => break answer?,
        }
    };
    assert_eq!(client.start("config_set", params, &options).await?, job);
    Ok(())
}

#[test]
fn the_examples_of_the_front_page_are_the_lines_that_run_here() {
    let here = String::from_iter(include_str!("rust_client.rs").split_whitespace());
    // The first block only builds a client, with addresses that no test has.
    let blocks = include_str!("../../client/src/lib.rs").split("```").skip(3).step_by(2);
    let lines = blocks.flat_map(str::lines).filter_map(|line| line.strip_prefix("//! "));
    let shown = lines.filter(|line| !line.starts_with("# "));
    let code = String::from_iter(shown.flat_map(str::split_whitespace));
    assert!(here.contains(&format!("Error>{{{code}Ok(())")), "`front_page` is not: {code}");
}

/// The user must have run a job before. A stream polls only while somebody waits for it.
async fn progress_between_two_polls_arrives(client: &tiebeam::Client) {
    let filter = EventFilter { since: Some("0.0".to_owned()), ..EventFilter::default() };
    let mut events = client.events(filter).into_stream();
    let first = events.next().await.expect("no end");
    assert!(matches!(first, Ok(_) | Err(Error::EventGap { .. })), "{first:?}");
    // This node allows no programs, but the job still reports its progress.
    let params = json!({"argv": ["/bin/true"]});
    let done = client.exec("command_run", params, &StartOptions::default()).await.unwrap();
    loop {
        let event = events.next().await.expect("no end").expect("an event");
        assert!(!event.kind.is_empty(), "a poll's last entry is no event: {event:?}");
        if event.kind == "progress" && event.job.as_ref() == Some(&done.result_jobid) {
            break;
        }
    }
}

#[test]
fn the_front_page_a_stream_and_a_watch_work_on_a_real_node() {
    let nodes = [TestNode::start(Options::default())];
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = connect_async(&nodes);
        let examples = tokio::time::timeout(PATIENCE, front_page(&client));
        examples.await.expect("the examples end").expect("no call fails");
        let progress = tokio::time::timeout(PATIENCE, progress_between_two_polls_arrives(&client));
        progress.await.expect("the progress arrives");
    });
    a_watch_gives_the_present_value_and_goes_on_after_a_bad_one(&nodes);
}

fn a_watch_gives_the_present_value_and_goes_on_after_a_bad_one(nodes: &[TestNode]) {
    let watched = spawn(nodes, |client| {
        let options = StartOptions::default();
        let mut ports = client.watch::<Option<u16>>("app/port");
        assert!(matches!(ports.next(), Some(Ok(None))));
        client.config_set("app/port", "eighty", &options).unwrap();
        assert!(matches!(ports.next(), Some(Err(Error::Type { .. }))));
        client.config_set("app/port", 80, &options).unwrap();
        assert!(matches!(ports.next(), Some(Ok(Some(80)))));
        client.config_delete("app/port", &options).unwrap();
        assert!(matches!(ports.next(), Some(Ok(None))));
    });
    watched.recv_timeout(PATIENCE).expect("every value arrives");
}

#[test]
fn a_search_finds_jobs_and_no_logins() {
    let nodes = [TestNode::start(Options::default())];
    let client = connect(&nodes);
    let options = StartOptions::default();
    let set = client.config_set("app/a", "needle", &options).unwrap();
    nodes[0].final_record(&json!(set.result_jobid));
    let failed = client.exec("user_delete", json!({"username": "nobody"}), &options).unwrap();
    nodes[0].final_record(&json!(failed.result_jobid));

    let ids = |filter: JobFilter, limit: usize| -> Vec<String> {
        client.job_history(filter, limit).unwrap().into_iter().map(|job| job.job).collect()
    };
    let mine = || JobFilter::default().user("admin");
    let (first, second) = (set.result_jobid.as_str(), failed.result_jobid.as_str());
    assert_eq!(ids(mine().since("2020-01-01T00:00:00Z"), usize::MAX), [second, first]);
    assert_eq!(ids(mine(), 1), [second]);
    assert_eq!(ids(mine().outcome(Outcome::Failed), 9), [second]);
    assert_eq!(ids(mine().path("app/a"), 9), [first]);
    assert_eq!(ids(mine().text("needle"), 9), [first]);
    assert!(ids(mine(), 0).is_empty());
    assert!(ids(mine().until("2020-01-01T00:00:00Z"), 9).is_empty());
    assert!(ids(mine().device("web-01"), 9).is_empty());

    let found = client.job_history(mine().name("config_set"), 9).unwrap();
    assert_eq!((found[0].outcome, found[0].revision), (Some(Outcome::Ok), set.result_revision));
}
