//! Advice in the device table: its reason, its success count, and its button on the HTML page.

use super::lab::redfish_state::SYSTEM;
use super::permit_fixture::{PermitFixture, assert_omits, assert_outcome, run_params};
use super::{StatusRows, assert_fields, assert_mentions, set_device, set_power};
use serde_json::json;
use tiebeam_tests::{Login, Reply};

fn lose_power(school: &PermitFixture) {
    school.bmcs.iter().for_each(|bmc| bmc.state().tree[SYSTEM]["PowerState"] = json!("Off"));
}

/// Returns a fixture whose machines are powered off, with two advice rules that match them.
#[track_caller]
fn powered_off_fixture() -> Option<PermitFixture> {
    let school = PermitFixture::open(1, 2, &[])?;
    school.define(
        "advice",
        "30-any",
        json!({"when": {"power": ["on", "off"]}, "say": "<b>look</b>"}),
    );
    let rule = json!({"when": {"state": "off"}, "do": "device_power", "with": {"to": "on"}});
    school.define("advice", "20-off", rule);
    lose_power(&school);
    Some(school)
}

#[track_caller]
fn status_rows(school: &PermitFixture, login: &Login) -> StatusRows {
    let result = school.exec_as(login, "device_status", json!({"params": {"max_age_s": 0}}));
    let rows = StatusRows::from_list(&result["result_output"]["rows"]);
    println!("{}", rows.row("t1"));
    rows
}

#[test]
fn advice_gives_its_reason_and_counts_the_callers_devices() {
    let Some(school) = powered_off_fixture() else { return };
    let node = school.node();
    let admin = school.node().admin();
    school.issue_permit(&["device_status"], json!({}));
    let rows = status_rows(&school, &admin);
    rows.assert_cells("t1", json!({"advice.rule": "20-off", "advice.because": "state is off"}));
    assert_eq!(school.resets(), [0; 3], "nothing acts without a person");
    let call = &rows.row("t1")["advice.call"];
    node.output(call["job"].as_str().expect("a job"), call["params"].clone());
    assert_outcome(&set_power(node, "t2,vault1", "on"), "OK");
    status_rows(&school, &admin)
        .assert_cells("t1", json!({"advice": "<b>look</b>", "advice.call": null}));

    // Advice counts as failed if the machine needs another act on the same day.
    node.output("device_run", run_params("t2", "mark"));
    lose_power(&school);
    status_rows(&school, &admin)
        .assert_cells("t1", json!({"advice": "device_power on: worked 2 of 3 times"}));
    let rows = status_rows(&school, &school.bob);
    rows.assert_cells("t1", json!({"advice": "device_power on: worked 1 of 2 times"}));
    rows.assert_cells("t1", json!({"advice.call": null, "acts": null}));
    assert_mentions(&rows.row("t2")["last_act"], "mark, ");
    assert_eq!(
        StatusRows::probe(node, "t2", &["all"]).row("t2")["acts"].as_array().map(Vec::len),
        Some(2)
    );
}

#[test]
fn advice_offers_no_action_if_held_or_at_the_daily_limit() {
    let Some(school) = PermitFixture::open(1, 2, &[]) else { return };
    let node = school.node();
    school.define("advice", "10-sick", json!({"when": {"state": "partly"}, "do": "device_reboot"}));
    school.issue_permit(&["device_reboot"], json!({}));
    set_device(node, "t1", json!({"per_day": 1, "down_s": 1, "up_s": 1}));
    assert_fields(
        &status_rows(&school, &school.bob).row("t1")["advice.call"],
        json!({"job": "device_reboot"}),
    );
    assert_fields(&node.exec("device_reboot", json!({"devices": "t1"})), json!({"result_code": 1}));
    node.output("device_hold", json!({"devices": "t2", "why": "on loan"}));
    let rows = status_rows(&school, &school.bob);
    assert_mentions(&rows.row("t1")["advice"], "a person should look");
    rows.assert_cells("t1", json!({"advice.call": null}));
    rows.assert_cells("t2", json!({"advice": "held by admin: on loan", "advice.call": null}));
}

/// Returns the URLs that the status page's buttons post to.
#[track_caller]
fn button_urls(school: &PermitFixture, login: &Login) -> Vec<String> {
    let page = school.node().get(login, "/api/v1/status?format=html&max_age_s=0");
    // The policy must forbid framing, to prevent clickjacking.
    assert_mentions(
        &page.header("content-security-policy").expect("a policy"),
        "frame-ancestors 'none'",
    );
    let text = page.text();
    assert_mentions(&text, "device_power");
    assert_omits(&text, &["<b>look"]);
    let targets = text.split("action=\"").skip(1).filter_map(|rest| rest.split('"').next());
    targets.map(|target| target.replace("&amp;", "&")).collect()
}

#[track_caller]
fn press_button(school: &PermitFixture, target: &str, status: u16) -> Reply {
    let headers = [
        ("Accept", "text/html"),
        ("Sec-Fetch-Site", "same-origin"),
        ("Sec-Fetch-Mode", "navigate"),
    ];
    let reply = school.node().connect().request("POST", target, &school.bob, &headers, b"");
    let reply = reply.expect("an answer");
    println!("bob: POST {target}\n  {} {:?}", reply.status, reply.header("location"));
    assert_eq!(reply.status, status, "{}", reply.text());
    reply
}

#[test]
fn advice_button_needs_permission_and_rechecks_the_device() {
    let Some(school) = powered_off_fixture() else { return };
    let node = school.node();
    assert_eq!(button_urls(&school, &node.admin()).len(), 3);
    school.issue_permit(&["device_power/off"], json!({}));
    assert_eq!(button_urls(&school, &school.bob), [""; 0]);
    node.output("permit_issue", json!({"to": "bob", "may": ["device_power/on"], "devices": "t1"}));
    let [button] = button_urls(&school, &school.bob).try_into().expect("one button");
    press_button(&school, "/api/v1/advice?h=t2&rule=20-off", 409);
    press_button(&school, "/api/v1/advice?h=vault1&rule=20-off", 404);
    press_button(&school, "/api/v1/advice?h=t1&rule=30-any", 409);

    let reply = press_button(&school, &button, 303);
    let location = reply.header("location").expect("the job's page");
    assert_outcome(
        &school.cluster.result(location.strip_prefix("/api/v1/jobs/").expect("an id")),
        "OK",
    );
    press_button(&school, &button, 409);
    assert_eq!(button_urls(&school, &school.bob), [""; 0]);
    assert_eq!(school.resets(), [0, 1, 0]);
}
