//! The rights that come with `owner`, and those of an approver who is no auditor.

use super::teams::Answer::{self, Forbidden, Hidden, Ran};
use super::teams::{answer, exec};
use serde_json::{Value, json};
use tiebeam_tests::{Login, Options, TestNode};

/// The call, what its result must contain, and the answers for an owner, a member of a team without
/// `owner` that has the same paths, an owner of another team, and a former owner.
type Row = (&'static str, (&'static str, Value), &'static str, [Answer; 4]);

const OWNERS: [Answer; 4] = [Ran, Forbidden, Forbidden, Forbidden];
const OWN_LIST: [Answer; 4] = [Ran, Forbidden, Hidden, Forbidden];
const OPEN_LIST: [Answer; 4] = [Ran, Hidden, Hidden, Hidden];

fn with_reason(job: &str, params: Value) -> (&'static str, Value) {
    ("job_exec", json!([job, {"params": params, "reason": "a test"}]))
}

fn owners_rows(permit: &Value) -> Vec<Row> {
    let cart = || json!({"username": "shop.cart"});
    let token = || json!({"username": "shop.cart", "name": "servers"});
    let issue = json!({"to": "shop.cart", "may": ["config_get"], "paths": ["app/shop"]});
    let freeze = json!({"name": "sale", "for_s": 60, "paths": ["app/shop/frozen"]});
    let feed = json!({"name": "shop", "team": "shop", "to": "https://127.0.0.1:1/hook"});
    let disable = json!({"username": "shop.cart", "login_enabled": false});
    let create = json!({"username": "shop.till", "team": "shop"});
    let pass = json!({"name": "sale", "for_s": 60});
    let nobody = [Forbidden; 4];
    vec![
        ("create", exec("user_create", create), "", OWNERS),
        (
            "a person",
            exec("user_create", json!({"username": "shop.x", "group": "shop"})),
            "",
            nobody,
        ),
        ("user", exec("user_info", cart()), "shop.cart", OWNERS),
        ("a member", exec("user_delete", json!({"username": "ci"})), "", nobody),
        ("users", exec("user_list", json!({})), "shop.cart", OWN_LIST),
        ("issue", exec("permit_issue", issue), "permit", OWNERS),
        ("permits", exec("permit_list", json!({})), "shop.cart", OPEN_LIST),
        ("own permit", exec("permit_revoke", json!({"permit": 1})), "", nobody),
        ("revoke", exec("permit_revoke", json!({"permit": permit})), "", OWNERS),
        ("token", exec("token_create", token()), "token", OWNERS),
        ("tokens", exec("token_list", json!({})), "shop.cart", OPEN_LIST),
        ("end token", exec("token_revoke", token()), "", OWNERS),
        ("export", exec("cluster_export", json!({})), "app/shop\"", [Ran, Ran, Hidden, Forbidden]),
        (
            "its users",
            exec("cluster_export", json!({})),
            "shop.cart",
            [Ran, Hidden, Hidden, Forbidden],
        ),
        ("disable", exec("user_modify", disable), "", OWNERS),
        ("delete", exec("user_delete", cart()), "", OWNERS),
        ("freeze", with_reason("cluster_freeze_add", freeze), "sale", OWNERS),
        ("freezes", exec("cluster_freeze_list", json!({})), "sale", [Ran, Ran, Hidden, Hidden]),
        ("override", with_reason("cluster_freeze_override", pass), "", OWNERS),
        ("lift", with_reason("cluster_freeze_remove", json!({"name": "sale"})), "", OWNERS),
        ("feed", exec("feed_set", feed), "", OWNERS),
        ("feeds", exec("feed_list", json!({})), "127.0.0.1", OWN_LIST),
        ("end feed", exec("feed_remove", json!({"name": "shop"})), "", OWNERS),
    ]
}

/// All four callers are approvers. `owner` adds nothing to that right.
fn approvers_rows(node: &TestNode, pipeline: &Login) -> Vec<Row> {
    let request = |value: u32| {
        let call = json!({"params": {"path": "app/shop/port", "value": value}, "dry_run": true});
        let planned = node.call(pipeline, "job_exec", json!(["config_set", call])).expect("a plan");
        let plan = json!({"plan": planned["result_jobid"]});
        assert_eq!(node.exec_as(pipeline, "approval_request", plan.clone())["result_code"], 0);
        plan
    };
    let (approved, rejected) = (request(81), request(82));
    let within_permit = [Ran, Ran, Hidden, Hidden];
    vec![
        ("requests", exec("approval_list", json!({})), "config_set", within_permit),
        ("plan", ("job_info", json!([approved["plan"]])), "app/shop/port", within_permit),
        ("approve", exec("approval_grant", approved), "approved_by", within_permit),
        // The plan has ended when the owner's turn comes.
        ("reject", with_reason("approval_reject", rejected), "", [Hidden, Ran, Hidden, Hidden]),
    ]
}

#[test]
fn only_present_owners_manage_a_team() {
    let node = TestNode::start(Options::default());
    node.output("config_set", json!({"path": "app/shop", "value": {"port": 80, "frozen": 1}}));
    node.output("group_create", json!({"groupname": "leads"}));
    for (group, may, path) in [
        ("shop", json!(["team", "owner"]), "app/shop"),
        ("helpers", json!(["team"]), "app/shop"),
        ("shop2", json!(["team", "owner"]), "app/shop2"),
    ] {
        node.output("group_create", json!({"groupname": group}));
        node.output(
            "permit_issue",
            json!({"to": format!("group:{group}"), "may": may, "paths": [path]}),
        );
    }
    let pipeline = node.create_user("ci", 3000, "shop");
    let people = [
        ("owner", 3001, "shop"),
        ("plain", 3002, "helpers"),
        ("other", 3003, "shop2"),
        ("former", 3004, "shop"),
    ];
    let callers = people.map(|(name, id, group)| {
        let login = node.create_user(name, id, group);
        node.output("user_modify", json!({"username": name, "add_groups": ["leads"]}));
        login
    });
    node.output("user_create", json!({"username": "shop.cart", "team": "shop"}));
    let permit = json!({"to": "shop.cart", "may": ["config_get"], "paths": ["app/shop"]});
    let permit = node.output("permit_issue", permit);
    node.output("user_modify", json!({"username": "former", "group": "exausers"}));
    let settings =
        json!({"approvals": {"group": "leads"}, "feeds": {"team_hosts": ["127.0.0.1:1"]}});
    node.output("general_settings", json!({"changes": settings}));

    let mut wrong = Vec::new();
    let rows = approvers_rows(&node, &pipeline).into_iter().chain(owners_rows(&permit["permit"]));
    for (right, call, shows, expected) in rows {
        // The owner comes last, because most calls work only once.
        let [former, other, plain, owner] =
            [3, 2, 1, 0].map(|at| answer(&node, &callers[at], &call, shows));
        let met = [owner, plain, other, former];
        println!("{right:12}{met:?}");
        if met != expected {
            wrong.push(format!("{right}: {expected:?}, but {met:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
