//! Advice: its reason, its count, and its button.

use super::lab::redfish_state::SYSTEM;
use super::permit_fixture::{School, ends, omits, task};
use super::{Rows, has, mentions, set, switch};
use serde_json::json;
use tiebeam_tests::{Login, Reply};

fn lose_power(school: &School) {
    school.bmcs.iter().for_each(|bmc| bmc.firmware().tree[SYSTEM]["PowerState"] = json!("Off"));
}

/// A school whose machines are off, with two rules that fit them.
#[track_caller]
fn in_the_dark() -> Option<School> {
    let school = School::open(1, 2, &[])?;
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
fn table(school: &School, login: &Login) -> Rows {
    let result = school.ask(login, "device_status", json!({"params": {"max_age_s": 0}}));
    let rows = Rows::from_list(&result["result_output"]["rows"]);
    println!("{}", rows.row("t1"));
    rows
}

#[test]
fn advice_gives_its_reason_and_counts_the_callers_devices() {
    let Some(school) = in_the_dark() else { return };
    let (node, admin) = (school.node(), school.node().admin());
    school.permit(&["device_status"], json!({}));
    let rows = table(&school, &admin);
    rows.has("t1", json!({"advice.rule": "20-off", "advice.because": "state is off"}));
    assert_eq!(school.resets(), [0; 3], "nothing acts without a person");
    let call = &rows.row("t1")["advice.call"];
    node.output(call["job"].as_str().expect("a job"), call["params"].clone());
    ends(&switch(node, "t2,vault1", "on"), "OK");
    table(&school, &admin).has("t1", json!({"advice": "<b>look</b>", "advice.call": null}));

    // The advice has not worked for a machine that needs another act on the same day.
    node.output("device_run", task("t2", "mark"));
    lose_power(&school);
    table(&school, &admin).has("t1", json!({"advice": "device_power on: worked 2 of 3 times"}));
    let rows = table(&school, &school.bob);
    rows.has("t1", json!({"advice": "device_power on: worked 1 of 2 times"}));
    rows.has("t1", json!({"advice.call": null, "acts": null}));
    mentions(&rows.row("t2")["last_act"], "mark, ");
    assert_eq!(
        Rows::look(node, "t2", &["all"]).row("t2")["acts"].as_array().map(Vec::len),
        Some(2)
    );
}

#[test]
fn a_hold_and_a_used_up_day_take_the_call_away() {
    let Some(school) = School::open(1, 2, &[]) else { return };
    let node = school.node();
    school.define("advice", "10-sick", json!({"when": {"state": "partly"}, "do": "device_reboot"}));
    school.permit(&["device_reboot"], json!({}));
    set(node, "t1", json!({"per_day": 1, "down_s": 1, "up_s": 1}));
    has(&table(&school, &school.bob).row("t1")["advice.call"], json!({"job": "device_reboot"}));
    has(&node.exec("device_reboot", json!({"devices": "t1"})), json!({"result_code": 1}));
    node.output("device_hold", json!({"devices": "t2", "why": "on loan"}));
    let rows = table(&school, &school.bob);
    mentions(&rows.row("t1")["advice"], "a person should look");
    rows.has("t1", json!({"advice.call": null}));
    rows.has("t2", json!({"advice": "held by admin: on loan", "advice.call": null}));
}

/// The addresses to which the buttons of the page post.
#[track_caller]
fn buttons(school: &School, login: &Login) -> Vec<String> {
    let page = school.node().get(login, "/api/v1/status?format=html&max_age_s=0");
    // A page of another site must not lay itself over a button.
    mentions(&page.header("content-security-policy").expect("a policy"), "frame-ancestors 'none'");
    let text = page.text();
    mentions(&text, "device_power");
    omits(&text, &["<b>look"]);
    let targets = text.split("action=\"").skip(1).filter_map(|rest| rest.split('"').next());
    targets.map(|target| target.replace("&amp;", "&")).collect()
}

#[track_caller]
fn press(school: &School, target: &str, status: u16) -> Reply {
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
fn the_button_is_for_who_may_and_looks_again() {
    let Some(school) = in_the_dark() else { return };
    let node = school.node();
    assert_eq!(buttons(&school, &node.admin()).len(), 3);
    school.permit(&["device_power/off"], json!({}));
    assert_eq!(buttons(&school, &school.bob), [""; 0]);
    node.output("permit_issue", json!({"to": "bob", "may": ["device_power/on"], "devices": "t1"}));
    let [button] = buttons(&school, &school.bob).try_into().expect("one button");
    press(&school, "/api/v1/advice?h=t2&rule=20-off", 409);
    press(&school, "/api/v1/advice?h=vault1&rule=20-off", 404);
    press(&school, "/api/v1/advice?h=t1&rule=30-any", 409);

    let reply = press(&school, &button, 303);
    let place = reply.header("location").expect("the job's page");
    ends(&school.cluster.result(place.strip_prefix("/api/v1/jobs/").expect("an id")), "OK");
    press(&school, &button, 409);
    assert_eq!(buttons(&school, &school.bob), [""; 0]);
    assert_eq!(school.resets(), [0, 1, 0]);
}
