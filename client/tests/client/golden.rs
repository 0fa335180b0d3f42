//! One golden file per command and output format. `UPDATE_GOLDEN=1` regenerates them.

use crate::replies;
use clap_complete::Shell;
use serde_json::{Value, json};
use std::path::PathBuf;
use tiebeam::cli::commands;
use tiebeam::cli::commands::{
    cancel, completion, config, confirm_and_revert, databases, devices, follow, help, history,
    list_available_jobs, login, print_job_file, result_printer, show, start, status, verify, wait,
    what_happened,
};
use tiebeam::cli::output::output_settings::OutputSettings;
use tiebeam::cli::output::{config_diff, job_status};
use tiebeam::{Cancelled, Error, ErrorCode, RpcError};

type Rendering = fn(&OutputSettings) -> String;

/// Renders standard output, then a separator line, then standard error.
fn render_both_streams(result: &tiebeam::ResultObject, screen: &OutputSettings) -> String {
    let notes = result_printer::render_warnings_and_error(
        result,
        &OutputSettings { json: false, ..*screen },
    );
    format!("{}-- standard error --\n{notes}", result_printer::render_job_output(result, screen))
}

fn with_result_plan(plan: Value) -> tiebeam::ResultObject {
    tiebeam::ResultObject { result_plan: Some(plan), ..replies::planned_result() }
}

fn render_follow(screen: &OutputSettings) -> String {
    let facts = job_status::status_changes_since_last_poll(&Value::Null, &replies::record());
    let mut text: String = facts.iter().map(|fact| fact.render("11.42", screen)).collect();
    text.push_str("-- events --\n");
    for event in replies::events() {
        text.push_str(&follow::render_event(&event, screen));
    }
    text
}

fn render_failure(screen: &OutputSettings) -> String {
    let error = RpcError::new(ErrorCode::InvalidParameter, "`grp` \u{1b}[1m is unknown")
        .field("grp")
        .hint("did you mean `group`?");
    tiebeam::cli::output::cli_error::CliError::Call(Error::Rpc(error)).render(screen)
}

const GOLDEN: &[(&str, Rendering)] = &[
    ("exec", |s| render_both_streams(&replies::result(), s)),
    ("exec-failed", |s| render_both_streams(&replies::failed_result(), s)),
    ("exec-dry-run", |s| render_both_streams(&replies::planned_result(), s)),
    ("plan", |s| {
        let targets = json!({"nodes": [11], "devices": ["c01"], "uses": {"programs/wipe": 7}});
        let plan = json!({"plan": "11.45", "base_revision": 18, "diff": [], "targets": targets});
        render_both_streams(&with_result_plan(plan), s)
    }),
    ("apply", |s| {
        let plan = json!({"plan": "11.44", "confirm_by": "2026-11-20T04:10:06.000000Z"});
        render_both_streams(&with_result_plan(plan), s)
    }),
    ("approve", |s| {
        let change = json!({"op": "replace", "path": "templates/web/files/~1etc~1web.conf/text",
                            "old": "port 80\nlimit 20m\n", "value": "port 80\nlimit 2m\n"});
        config_diff::render_config_diff(&json!([change]), s)
    }),
    ("confirm", |s| confirm_and_revert::render_confirmed_job_id("11.45", s)),
    ("revert", |s| config::set::render_change_diff(&replies::planned_result(), s)),
    ("result", |s| render_both_streams(&tiebeam::ResultObject::unfinished("11.44"), s)),
    ("start", |s| start::render_job_id("11.42", s)),
    ("wait", |s| wait::render_finished_flag(true, s)),
    ("cancel", |s| cancel::render_cancel_result(Cancelled::TooLate, s)),
    ("follow", render_follow),
    ("history", |s| {
        history::render_history_table(
            &[
                replies::running_record(),
                replies::failed_record(),
                replies::summary(),
                replies::audit_summary(),
            ],
            s,
        )
    }),
    ("show", |s| show::render_job_record(&replies::record(), s)),
    ("show-running", |s| show::render_job_record(&replies::running_record(), s)),
    ("file", |s| {
        print_job_file::render_job_file("format: 1\njob: \"11.42\"\nnote: \"\u{1b}[2J\"\n", s)
    }),
    ("file-command", |s| print_job_file::render_command_output("up 3 days\u{1b}[2J\n0 users", s)),
    ("jobs", |s| list_available_jobs::render_job_table(&replies::jobs(), s)),
    ("help", |s| help::render_job_help(replies::help_text(), s)),
    ("config-get", |s| s.render_value(&json!({"web": {"port": 80, "names": ["a", "b"]}}))),
    ("config-keys", |s| config::keys::render(&["app/db/", "app/port"].map(str::to_owned), s)),
    ("config-set", |s| {
        let mut result = replies::result();
        result.result_output = Some(replies::record()["change"].clone());
        config::set::render_change_diff(&result, s)
    }),
    ("config-rollback", |s| config::set::render_change_diff(&replies::planned_result(), s)),
    ("config-undo", |s| config::set::render_change_diff(&replies::planned_result(), s)),
    ("config-promote", |s| config::set::render_change_diff(&replies::planned_result(), s)),
    ("config-move", |s| config::set::render_change_diff(&replies::planned_result(), s)),
    ("config-import", |s| config_diff::render_config_diff(&json!([]), s)),
    ("config-edit", |s| config_diff::render_config_diff(&json!([]), s)),
    ("config-delete", |s| config_diff::render_config_diff(&replies::record()["change"], s)),
    ("config-diff", |s| config_diff::render_config_diff(&replies::record()["change"], s)),
    ("config-log", |s| config::log::render_revision_table(&replies::log(), s)),
    ("config-watch", |s| {
        config::watch::render(Some(&json!({"port": 80})), 12, &[replies::log()[0].clone()], s)
    }),
    ("config-bisect", |s| config::bisect::render_first_bad(&replies::log()[0], 12, 6, s)),
    ("config-blame", |s| config::blame::render_blame_table(&replies::blame(), s)),
    ("status", |s| {
        let (nodes, states) = replies::nodes();
        let members = status::node_rows(&replies::cluster(), &nodes, &states);
        status::render_cluster_status(&replies::cluster(), &members, &replies::health(), s)
    }),
    ("status-unconfirmed", |s| {
        let mut cluster = replies::cluster();
        cluster["unconfirmed"] =
            json!([{"job": "11.45", "name": "config_set", "user": "admin", "remaining_s": 280}]);
        status::render_cluster_status(&cluster, &[], &[], s)
    }),
    ("status-headless", |s| {
        status::render_cluster_status(&Value::Null, &[], &replies::health(), s)
    }),
    ("login", |s| {
        let reply = json!({"user": "admin", "expires": "2026-11-20T12:05:06.000000Z",
                           "file": "/home/a/.config/tiebeam/client.yaml"});
        login::render_login_message(&reply, s)
    }),
    ("logout", |s| s.render_value(&json!("logged out"))),
    ("console", |s| s.render_value(&json!("https://n11:20003/console/#code=abc"))),
    ("whoami", |s| s.render_value(&json!({"user": "alice", "groups": ["exausers"]}))),
    ("databases", |s| databases::render_database_table(&replies::databases(), s)),
    ("bucket", |s| {
        let file = json!({"path": "models/größe.bin", "bytes": 3_500_000, "job": "11.42"});
        commands::bucket::render_file_table(vec![file], s)
    }),
    ("plugin", |s| {
        s.render_value(&json!({"name": "wiki", "version": "1", "jobs": ["wiki_hello"]}))
    }),
    ("cluster", |s| {
        let change = json!({"op": "add", "path": "groups/shop", "value": {"id": 2101}});
        config_diff::render_config_diff(&json!([change]), s)
    }),
    ("template", |s| config::set::render_change_diff(&replies::planned_result(), s)),
    ("render", |s| config_diff::render_unified("@@ -1 +1 @@\n-80\n+81\u{1b}[2J\n", "", s)),
    ("devices", |s| devices::render_device_table(&replies::devices(), true, s)),
    ("what-happened", |s| what_happened::render_timeline_report(&replies::report(), s)),
    ("verify", |s| verify::render_verification_report(&replies::folder_report(), None, s)),
    // The completion scripts do not depend on the screen. Only our additions to them are compared,
    // because only those can break.
    ("completion", |s| s.escape_text(completion::job_completion_script(Shell::Bash)).into_owned()),
    ("completion-zsh", |s| {
        s.escape_text(completion::job_completion_script(Shell::Zsh)).into_owned()
    }),
    ("completion-fish", |s| {
        s.escape_text(completion::job_completion_script(Shell::Fish)).into_owned()
    }),
    ("error", render_failure),
];

#[test]
fn output_is_as_in_the_golden_files() {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let update = std::env::var_os("UPDATE_GOLDEN").is_some();
    let kinds = [
        ("terminal", OutputSettings::for_colour_terminal()),
        ("pipe", OutputSettings::for_plain_pipe()),
        ("json", OutputSettings::for_json_pipe()),
    ];
    for (name, render) in GOLDEN {
        for (kind, screen) in &kinds {
            let path = folder.join(format!("{name}.{kind}"));
            let text = render(screen);
            if update {
                std::fs::write(&path, &text).unwrap();
            }
            let golden = std::fs::read_to_string(&path).unwrap_or_default();
            assert_eq!(text, golden, "{} (UPDATE_GOLDEN=1 writes it)", path.display());
        }
    }
}

#[test]
fn every_command_has_golden_files_and_every_file_a_command() {
    let root = commands::root_command();
    let mut expected = Vec::new();
    for command in root.get_subcommands().filter(|command| !command.is_hide_set()) {
        match command.get_name() {
            "config" => {
                let below = command.get_subcommands();
                expected.extend(below.map(|command| format!("config-{}", command.get_name())));
            }
            name => expected.push(name.to_owned()),
        }
    }
    // These print nothing or run another program, and an export is a file that no screen changes.
    expected
        .retain(|name| !["agent", "config-env", "lock", "config-export"].contains(&name.as_str()));
    for name in expected {
        assert!(GOLDEN.iter().any(|(golden, _)| *golden == name), "{name} has no golden file");
    }
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    for entry in std::fs::read_dir(folder).unwrap() {
        let file = entry.unwrap().file_name().into_string().unwrap();
        let name = file.rsplit_once('.').map_or(file.as_str(), |(name, _)| name);
        assert!(GOLDEN.iter().any(|(golden, _)| *golden == name), "{file} belongs to nothing");
    }
}

#[test]
fn terminal_output_has_no_control_characters_from_the_server() {
    for (name, render) in GOLDEN {
        let text =
            render(&OutputSettings { colour: false, ..OutputSettings::for_colour_terminal() });
        let foreign = text.chars().find(|c| c.is_control() && !matches!(c, '\n' | '\t'));
        assert_eq!(foreign, None, "{name}");
    }
}
