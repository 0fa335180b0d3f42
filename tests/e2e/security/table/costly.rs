//! The matrices against real nodes. Each takes minutes without optimisation.

use super::*;

#[test]
fn method_access_is_enforced_for_every_principal_and_protocol() {
    assert_method_access(&PrincipalFixture::new(TestNode::start(Options::default())));
}

#[test]
fn method_access_is_enforced_for_forwarded_calls() {
    assert_method_access(&PrincipalFixture::via_follower());
}

#[test]
fn job_access_is_enforced_for_every_user() {
    assert_job_access(&PrincipalFixture::new(TestNode::start(Options::default())));
}

#[test]
fn job_access_is_enforced_for_forwarded_calls() {
    assert_job_access(&PrincipalFixture::via_follower());
}
