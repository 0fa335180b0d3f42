//! Measures the time from a leader's failure until a new write is acknowledged.
//!
//! Both other members get a write every 10 ms, and none is given up. An etcd follower leaves a put
//! for a dead leader unanswered, and a Tiebeam follower holds calls during an election. A client
//! that waits and retries would therefore measure its own timeout.

use crate::median;
use crate::system::System;
use crate::writer::Writer;
use std::time::{Duration, Instant};
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};

/// The time between two writes to a member, and so the resolution of a gap.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// The least time between a member's return and the next failure in its cluster.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// The time in which a returning member has the cores for itself.
const START_TIME: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq)]
pub enum Failure {
    /// SIGKILL: connections close, and the port refuses.
    Kill,
    /// SIGSTOP: nothing answers, as after a power cut.
    Silence,
}

/// One system's results, in milliseconds.
#[derive(Clone, Default)]
struct Times {
    gaps: Vec<f64>,
    commands: Vec<f64>,
}

/// Lets each leader fail `count` times. The systems take turns, and settle in those of the others.
pub async fn compare(systems: &mut [System<'_>], failure: Failure, count: usize) {
    let mut times = vec![Times::default(); systems.len()];
    let mut returned = vec![Instant::now(); systems.len()];
    for round in 0..count {
        for (nth, system) in systems.iter_mut().enumerate() {
            sleep_until((returned[nth] + SETTLE_TIME).into()).await;
            let turn = fail_once(system, failure, round, &mut times[nth]);
            let ended = timeout(TIMEOUT, turn).await;
            assert!(ended.is_ok(), "{} does not recover in round {round}", system.name());
            returned[nth] = Instant::now();
            sleep(START_TIME).await;
        }
    }
    let signal = if failure == Failure::Kill { "kill -9" } else { "SIGSTOP" };
    for (system, times) in systems.iter().zip(times) {
        let name = system.name();
        print(&format!("gap after {signal} of the leader, {name}"), times.gaps);
        print(&format!("`tiebeam config set` done after {signal}, {name}"), times.commands);
    }
}

fn print(label: &str, mut times: Vec<f64>) {
    times.sort_by(f64::total_cmp);
    if let Some(worst) = times.last() {
        let middle = median(times.iter().copied());
        println!("{label}: median {middle:.0} ms, max {worst:.0} ms, {times:.0?}");
    }
}

async fn fail_once(system: &mut System<'_>, failure: Failure, round: usize, times: &mut Times) {
    let mut writers = Vec::new();
    for nth in 0..3 {
        while !system.is_ready(nth).await {
            sleep(Duration::from_millis(50)).await;
        }
        writers.push(Writer::connect(system, nth).await);
    }
    let leader = system.leader().await;
    let command = match &*system {
        System::Tiebeam(nodes) if failure == Failure::Kill => Some(nodes.config_set(leader, round)),
        _ => None,
    };
    let load = tokio::spawn(keep_writing(writers.remove(leader)));
    // Spreads the failures over the time between two heartbeats.
    sleep(Duration::from_millis(50 + round as u64 * 37 % 100)).await;
    let failed = Instant::now();
    match failure {
        Failure::Kill => system.process(leader).kill(),
        Failure::Silence => system.process(leader).pause(),
    }
    load.abort();
    let (served, done) = tokio::join!(first_success(&writers), run(command));
    let ms_until = |end: Instant| (end - failed).as_secs_f64() * 1e3;
    times.gaps.push(ms_until(served));
    times.commands.extend(done.map(ms_until));
    match failure {
        Failure::Kill => system.restart(leader),
        Failure::Silence => system.process(leader).resume(),
    }
}

/// Keeps entries in flight, so that the followers' logs may differ at the failure.
async fn keep_writing(leader: Writer) {
    let mut number = 0;
    while leader.clone().write(number).await.is_ok() {
        number += 1;
        sleep(Duration::from_millis(1)).await;
    }
}

/// Returns when one of the members has acknowledged a write.
async fn first_success(members: &[Writer]) -> Instant {
    let mut writes = JoinSet::new();
    let mut ticks = tokio::time::interval(PROBE_INTERVAL);
    // Above the numbers of `keep_writing`, so that each write is a change.
    let mut number = 1_000_000;
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                for member in members {
                    number += 1;
                    writes.spawn(member.clone().write(number));
                }
            }
            Some(written) = writes.join_next() => {
                if written.expect("no writer panics").is_ok() {
                    return Instant::now();
                }
            }
        }
    }
}

/// Returns when the command, if there is one, has succeeded.
async fn run(command: Option<std::process::Command>) -> Option<Instant> {
    let output = Command::from(command?).kill_on_drop(true).output().await;
    let output = output.expect("tiebeam is beside tiebeamd");
    assert!(output.status.success(), "{output:?}");
    Some(Instant::now())
}
