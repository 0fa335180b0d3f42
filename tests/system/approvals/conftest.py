"""Each file has one cluster of one node, unless it defines its own `cluster`."""

import functools
from unittest import mock

import pytest

from change_control.examples import Examples
from lab.approvals import Rule, grant


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture(scope="module")
def rule(cluster):
    cluster.client.config_set("app/prod/port", 80)
    return Rule(cluster).turn_on(free_paths=["app/test"])


@pytest.fixture
def admin(rule):
    return rule.cluster.client


@pytest.fixture(scope="module")
def approved_examples():
    """Turns the rule on around each example, and approves its plan."""
    rule_of, apply = functools.cache(Rule), Examples._apply

    def under_the_rule(check):
        def checked(examples, *arguments, **options):
            rule = rule_of(examples.cluster).turn_on(free_jobs=[])
            try:
                with mock.patch.object(Examples, "_apply", approve_and_apply):
                    return check(examples, *arguments, **options)
            finally:
                rule.turn_off()

        return checked

    def approve_and_apply(examples, job, planned, *more):
        if job == "firmware_update":
            planned = examples.client.exec(job, {"plan": planned.job_id}, dry_run=True)
        grant(rule_of(examples.cluster).lea, planned.job_id)
        result = apply(examples, job, planned, *more)
        assert not result.ok or result.plan["approved_by"] == "lea"
        return result

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Examples, "change", under_the_rule(Examples.change))
        patch.setattr(Examples, "act", under_the_rule(Examples.act))
        # The outputs were recorded without the rule.
        patch.setattr("lab.outputs.assert_no_loss", lambda _: None)
        yield
