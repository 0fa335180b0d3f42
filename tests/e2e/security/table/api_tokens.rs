//! The calls that an administrator may make, but not with an API token.

use super::*;

pub(super) fn assert_refusals(crowd: &PrincipalFixture) {
    let created = crowd.node.output("token_create", json!({"name": "release"}));
    let token = Login::Bearer(created["token"].as_str().expect("a token").to_owned());
    let anybody = crowd.people.iter().find(|person| person.title == "none").expect("a principal");
    assert_release_access("API token", RpcTestSession::new(&token, || anybody.connect()), false);
    let mut with_token = RpcTestSession::new(&token, || anybody.connect());
    for name in ROTATIONS {
        let params = example_params(name, JobAccess::Administrators, "");
        let call = job_exec_params(name, kwargs(name, &params));
        let outcome = with_token.call(ProtocolForm::Single, "job_exec", &call);
        let met = AccessResult::from_outcome(&outcome);
        assert_eq!(met, AccessResult::Forbidden, "API token {name}: {outcome:?}");
    }
}
