//! The rights that come with a group's permit: for a member, a member of another team, and a former
//! member. The rows for plug-ins are in `tests/system/teams/test_deploys.py`.

use Answer::{Forbidden, Hidden, Ran, Refused};
use serde_json::{Value, json};
use tiebeam_tests::{Login, Options, TestNode};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// The call has a result. For a list, that has the pipeline's entry.
    Ran,
    Forbidden,
    /// The job seems not to exist, or the list lacks the entry.
    Hidden,
    /// Everybody may start the job, but it does not end well.
    Refused,
}

struct Row {
    right: &'static str,
    /// The method, with the job's name for `job_exec`.
    call: (&'static str, Value),
    /// What the result must contain.
    shows: String,
    /// For the member, the member of another team, and the former member.
    answers: [Answer; 3],
}

fn row(right: &'static str, call: (&'static str, Value), shows: &str, others: Answer) -> Row {
    Row { right, call, shows: shows.to_owned(), answers: [Ran, others, others] }
}

pub(super) fn exec(job: &str, params: Value) -> (&'static str, Value) {
    ("job_exec", json!([job, {"params": params}]))
}

pub(super) fn answer(node: &TestNode, login: &Login, call: &(&str, Value), shows: &str) -> Answer {
    match node.call(login, call.0, call.1.clone()) {
        Ok(result) if result.get("result_code").is_some_and(|code| *code != 0) => Refused,
        Ok(result) if result.to_string().contains(shows) => Ran,
        Ok(_) => Hidden,
        Err(error) if error["code"] == -32003 => Forbidden,
        Err(error) if error["code"] == -32004 => Hidden,
        Err(error) => panic!("{call:?}: {error}"),
    }
}

/// Makes a change with these options, and returns the job's id.
fn change(node: &TestNode, login: &Login, key: &str, mut options: Value) -> String {
    options["params"] = json!({"path": format!("app/shop/{key}"), "value": 1});
    let is_deferred = options.get("not_before").is_some();
    let id = node.call(login, "job_start", json!(["config_set", options])).expect("a job");
    if !is_deferred {
        assert_eq!(node.final_record(&id)["outcome"], "ok");
    }
    id.as_str().expect("an id").to_owned()
}

fn rows(node: &TestNode, pipeline: &Login) -> Vec<Row> {
    let waits = || json!({"confirm_within_s": 3600});
    let tomorrow = super::super::principals::now_us() + 86_400_000_000;
    let later = json!({"not_before": tiebeam_proto::time::Time(tomorrow)});
    let done = change(node, pipeline, "done", json!({}));
    let deferred = change(node, pipeline, "deferred", later);
    let kept = change(node, pipeline, "kept", waits());
    let reverted = change(node, pipeline, "reverted", waits());
    let of_admin = change(node, &node.admin(), "of_admin", waits());
    let schedule = json!({"name": "nightly", "cron": "@yearly", "job": "config_get",
                          "params": {"path": "app/shop"}});
    assert_eq!(node.exec_as(pipeline, "schedule_add", schedule)["result_code"], 0);

    let definition = || json!({"definition": {"name": "shop", "values": {"app/shop/port": 80}}});
    let nightly = || json!({"name": "nightly"});
    let nobody = |mut row: Row| {
        row.answers[0] = row.answers[1];
        row
    };
    let quoted = |job: &str| format!("\"{job}\"");
    vec![
        row("diff", exec("cluster_diff", definition()), "app/shop/port", Forbidden),
        row("apply", exec("cluster_apply", definition()), "app/shop/port", Forbidden),
        row("record", ("job_info", json!([done])), "app/shop/done", Hidden),
        row("result", ("job_result", json!([done])), "", Hidden),
        row("file", ("job_file", json!([done])), "", Hidden),
        row("end", ("job_finished", json!([done])), "", Hidden),
        row("wait", ("job_wait", json!([done, 0])), "", Hidden),
        row("history", ("job_history", json!([{}])), &quoted(&done), Hidden),
        row("export", ("history_export", json!([{}])), "app/shop/done", Hidden),
        row("cancel", ("job_cancel", json!([deferred])), "cancelled", Hidden),
        row("status", exec("cluster_info", json!({})), &quoted(&of_admin), Hidden),
        row("confirm", exec("config_confirm", json!({"job_id": kept})), "", Refused),
        row("revert", exec("config_revert", json!({"job_id": reverted})), "", Refused),
        nobody(row("admin's record", ("job_info", json!([of_admin])), "", Hidden)),
        nobody(row("keep any", exec("config_confirm", json!({"job_id": of_admin})), "", Refused)),
        row("revert any", exec("config_revert", json!({"job_id": of_admin})), "", Refused),
        row("schedules", exec("schedule_list", json!({})), "nightly", Hidden),
        row("pause", exec("schedule_pause", nightly()), "", Refused),
        nobody(row("resume", exec("schedule_resume", nightly()), "", Refused)),
        nobody(row("remove", exec("schedule_remove", nightly()), "", Refused)),
    ]
}

#[test]
fn only_present_members_have_the_rights_of_a_team() {
    let node = TestNode::start(Options::default());
    for (group, id) in [("shop", 2101), ("shop2", 2102)] {
        node.output("group_create", json!({"groupname": group, "groupid": id}));
        let (to, path) = (format!("group:{group}"), format!("app/{group}"));
        node.output("permit_issue", json!({"to": to, "may": ["team"], "paths": [path]}));
    }
    let pipeline = node.create_user("ci", 3000, "shop");
    let callers = [("member", 3001, "shop"), ("other", 3002, "shop2"), ("former", 3003, "shop")]
        .map(|(name, id, group)| node.create_user(name, id, group));
    let rows = rows(&node, &pipeline);
    node.output("user_modify", json!({"username": "former", "group": "exausers"}));

    let mut wrong = Vec::new();
    for row in rows {
        // The member comes last, because a change can be confirmed or reverted only once.
        let [former, other, member] =
            [2, 1, 0].map(|at| answer(&node, &callers[at], &row.call, &row.shows));
        let met = [member, other, former];
        println!("{:16}{met:?}", row.right);
        if met != row.answers {
            wrong.push(format!("{}: {:?}, but {met:?}", row.right, row.answers));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
