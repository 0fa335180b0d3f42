//! Lists what `restore` or `recover` has ended or held, each with the next command.

use serde_json::json;
use tiebeam_core::State;
use tiebeam_core::access::permits::Permit;
use tiebeam_databases::config::databases;
use tiebeam_proto::time::Time;

/// The command that issues a permit again, for the time that it has left.
fn issue_command(permit: &Permit, now: Time) -> String {
    let list = |items: &[String]| {
        let quoted = format!("'{}'", json!(items).to_string().replace('\'', r"'\''"));
        (!items.is_empty()).then_some(quoted)
    };
    let params = [
        ("may", list(&permit.may)),
        ("devices", list(&permit.devices)),
        ("paths", list(&permit.paths)),
        ("reveal", permit.reveal.then(|| "true".to_owned())),
        ("free", permit.free.then(|| "true".to_owned())),
        ("bytes_max", permit.bytes_max.map(|bytes| bytes.to_string())),
        ("uses", permit.uses.map(|uses| uses.to_string())),
        ("ttl_s", permit.until.map(|until| ((until.0 - now.0) / 1_000_000).max(1).to_string())),
    ];
    let params = params.into_iter().filter_map(|(name, it)| Some(format!(" {name}: {}", it?)));
    format!("tiebeam exec permit_issue to: {}{}", permit.to, String::from_iter(params))
}

pub(super) fn print(before: &State, after: &State) {
    for node in before.members.keys().filter(|node| !after.members.contains_key(*node)) {
        let name = before.node_name(*node);
        println!("node {name} is no member: tiebeamd join --node-id {node} --name {name} …");
    }
    for (name, _) in databases(after).iter().filter(|(_, it)| it.is_held_after_recovery()) {
        println!("database {name} is held: tiebeam exec db_failover db_name: {name}");
        println!(
            "  without its disks: tiebeam exec db_restore db_name: {name} time: latest force: true"
        );
    }
    for name in &after.recovery.held_templates {
        println!("template {name} is held: tiebeam exec template_apply name: {name}");
    }
    println!("servers with `tiebeam render` keep files that differ: tiebeam template release");
    println!(
        "  versions before 0.1.5 take the old values at once: stop them before the first start"
    );
    for name in &after.recovery.paused_schedules {
        println!("schedule {name} is paused: tiebeam exec schedule_resume name: {name}");
    }
    for name in after.paused_feeds() {
        println!("feed {name} is paused: tiebeam feed set {name}");
    }
    for (name, freeze) in tiebeam_core::freezes::active(&after.config, after.wall) {
        println!(
            "freeze {name} holds until {}: tiebeam cluster freeze remove {name}",
            freeze.until
        );
    }
    for (id, permit) in before.permits.issued.iter() {
        let had_ended = permit.uses == Some(0) || permit.until.is_some_and(|it| it <= after.wall);
        if !had_ended && !after.permits.issued.contains_key(id) {
            println!("permit {id} has ended: {}", issue_command(permit, after.wall));
        }
    }
    for (sequence, change) in &before.unconfirmed {
        let job = &change.job;
        let fate = if !after.unconfirmed.contains_key(sequence) {
            format!("stays, although it was not confirmed: tiebeam show {job}")
        } else if change.confirm_by <= after.wall {
            format!("is reverted at the start, even if it was confirmed later: tiebeam show {job}")
        } else {
            format!("is reverted at {}, unless you run: tiebeam confirm {job}", change.confirm_by)
        };
        println!("the change of job {job} {fate}");
    }
}
