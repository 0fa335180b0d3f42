"""Ten times as many items in a list or map may cost a job 15 times the CPU time at most.

    tests/system/run limits/test_scaling.py -m bench -n 0 -s

The full tier leaves this out. A new list or map in the catalogue needs a case in
`scaling_cases.py`, or a reason in `BOUNDED`.
"""

import pytest

from limits import scaling_cases
from limits.scaling_meter import Meter, Scenario, parameters

pytestmark = [pytest.mark.bench, pytest.mark.timeout(1800)]

GROWTH, RATIO_MAX, RUNS = 10, 15, 3
# Noise does not explain a ratio above this, so its slow run is not repeated.
RATIO_CERTAIN = 30
SCHEMA = 9

SCENARIOS = {name: it for name, it in vars(scaling_cases).items() if isinstance(it, Scenario)}

BOUNDED = {
    "it selects among 71 nodes at most": parameters(
        command_run="nodes",
        config_wait="nodes",
        db_add_reserve_nodes="node_list",
        db_create="nodes",
        db_remove_reserve_nodes="node_list",
        db_resume_nodes="node_list",
        db_suspend_nodes="node_list",
        db_switchover="to",
        debug_collect="nodes",
        device_discover="via",
        device_set="via",
        firmware_image_load="via",
        log_collect="nodes",
        master_change="nids",
        node_demote="nid",
        node_label="nid",
        node_modify="nid",
        node_promote="nid",
        node_remove="nid",
        node_restart="nodes",
        node_resume="nid",
        node_suspend="nid",
        node_wait_offline="nids",
        node_wait_ready="nids",
        service_list="nodes",
        service_restart="nodes",
        service_start="nodes",
        service_state="nodes",
        service_stop="nodes",
        st_volume_create="nodes",
        template_apply="nodes",
        template_set="nodes",
    ),
    "it is accepted for ConfD's scripts, and no item is read": parameters(
        db_create="cluster enable_auditing",
        remote_volume_add="allowed_users labels options owner",
        st_volume_create="block_size labels num_master_nodes options permissions priority shared "
        "stripe_size",
    ),
    "it is a user id and a group id": parameters(
        db_configure="owner", db_create="owner", st_volume_create="owner"
    ),
    "it has 64 checks at most": parameters(
        device_reboot="require",
        device_status="checks",
        firmware_flash="require",
        firmware_full_update="require",
        firmware_update="require",
    ),
    "its names come from a fixed set": parameters(
        device_set="bmc pdu pins unset",
        general_settings="changes",
        permit_issue="where",
        settings_list="sections",
    ),
    "a node has 64 labels at most": parameters(node_label="set delete"),
    "it has 128 paths at most": parameters(config_change="set delete expect"),
    "it has 64 units at most": parameters(log_collect="services"),
    "it has 3 credentials at most": parameters(device_discover="credentials"),
    "it has 200 rules at most": parameters(db_configure="access", db_create="access"),
    "it has 16 files at most": parameters(template_set="files"),
    "a program has 16 parameters at most": parameters(device_run="with"),
    "it has 8 servers at most": parameters(user_ldap_set="urls"),
    "it has 64 names at most": parameters(user_ldap_set="groups", user_oidc_set="groups scopes"),
    "it has 1,000 names at most": parameters(user_ldap_set="release", user_oidc_set="release"),
    "it has 32 trusts at most": parameters(user_create="trusts", user_modify="trusts"),
    "it has 1,000 teams at most": parameters(user_issuer_set="teams"),
    "it has 4 KiB at most": parameters(schedule_add="params"),
}


def takes_collection(schema):
    """A parameter without a type takes any value."""
    types = schema.get("type", "object")
    return "array" in types or "object" in types


def test_each_list_and_map_has_a_case_or_a_bound(make_cluster):
    client = make_cluster().client
    declared = {
        f"{job}.{name}"
        for job in client.call("job_list", [])
        for name, schema in client.call("job_desc", [job])[1][SCHEMA]["properties"].items()
        if takes_collection(schema)
    }
    measured = set().union(*(each.covers for each in SCENARIOS.values()))
    bounded = set().union(*BOUNDED.values())
    print(f"\n{len(declared)} lists and maps: {len(measured)} measured, {len(bounded)} bounded")
    assert not measured & bounded
    assert measured | bounded == declared


def measure(scenario, size, folder, least):
    """Runs the scenario on a new cluster, and keeps each case's cheapest sample in `least`."""
    with scenario.site(folder) as site, Meter(site) as meter:
        scenario.run(meter, size)
    for case, sample in meter.samples.items():
        least[case] = min(sample, least.get(case, sample), key=lambda it: it.seconds)


def grown_parameters(usual, large):
    return {
        f"{sample.job}.{name}"
        for case, sample in usual.items()
        for name, size in sample.parameter_bytes.items()
        if large[case].parameter_bytes[name] > size * GROWTH / 2
    }


@pytest.mark.parametrize("name", SCENARIOS)
def test_cpu_time_follows_the_size(name, tmp_path_factory):
    scenario, usual, large = SCENARIOS[name], {}, {}
    measure(scenario, scenario.size, tmp_path_factory.mktemp("c"), usual)
    # The sizes take turns, so that both meet the same load. Only a doubtful ratio is repeated.
    for _ in range(RUNS):
        measure(scenario, scenario.size, tmp_path_factory.mktemp("c"), usual)
        measure(scenario, scenario.size * GROWTH, tmp_path_factory.mktemp("c"), large)
        ratios = {case: large[case].seconds / usual[case].seconds for case in usual}
        if not any(RATIO_MAX < ratio < RATIO_CERTAIN for ratio in ratios.values()):
            break
    steep = {case: round(ratio, 1) for case, ratio in ratios.items() if ratio > RATIO_MAX}
    print(f"\n{name:52}{scenario.size:6} items{scenario.size * GROWTH:6} items  ratio")
    for case, ratio in ratios.items():
        times = "".join(f"{each[case].seconds * 1000:9.1f} ms" for each in (usual, large))
        print(f"  {case:50}{times}{ratio:7.1f}{'  too steep' if case in steep else ''}")
    assert not (left := scenario.covers - grown_parameters(usual, large)), f"never grew: {left}"
    assert not steep, f"over {RATIO_MAX} times the CPU time: {steep}"
