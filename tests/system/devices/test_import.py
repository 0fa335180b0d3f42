"""`tiebeam devices import` with Ansible inventories that change, or that say too little."""

import json

import pytest

FIRST = "[staging]\nw1\nw2\n[production]\nw3\n"
MOVED = "[staging]\nw1\n[production]\nw2\nw3\n"
WAY_OUT = "ansible-inventory"


def stored(cluster, field):
    devices = cluster.client.config_get("").get("devices", {})
    return {name: fields.get(field) for name, fields in devices.items()}


def members(cluster, group):
    return sorted(name for name, own in stored(cluster, "groups").items() if group in (own or []))


@pytest.fixture
def run_import(cluster, tmp_path):
    """Imports a text and returns the warnings. The devices are removed after the test."""

    def run(text, *options):
        (tmp_path / "inventory").write_text(text)
        return cluster.cli("devices", "import", tmp_path / "inventory", *options).stderr

    # Without an address, members would look each device's name up.
    profile = {"what": "profile", "name": "default", "as": {"address": cluster.nodes[0].host}}
    cluster.output("device_define", profile)
    yield run
    if stored(cluster, "groups"):
        cluster.output("device_remove", devices="all")


def test_a_host_that_has_left_a_group_stays_in_it_with_a_warning(cluster, run_import):
    run_import(FIRST)
    assert "warning" not in run_import(FIRST)
    warnings = run_import(MOVED)
    assert all(word in warnings for word in ("w2", "staging", "exact")), warnings
    assert members(cluster, "staging") == ["w1", "w2"]


@pytest.mark.parametrize(
    ("text", "staging"),
    [
        (MOVED, ["w1"]),
        ("[staging]\nw1\n[production]\nw3\n", ["w1"]),
        ("[staging]\n[production]\nw[1:3]\n", []),
    ],
    ids=["moved", "no longer listed", "emptied"],
)
def test_exact_groups_changes_only_the_groups_of_the_file(cluster, run_import, text, staging):
    run_import(FIRST, "--groups", "hall")
    run_import(text, "--exact-groups", "--dry-run")
    assert members(cluster, "staging") == ["w1", "w2"]
    run_import(text, "--exact-groups")
    assert members(cluster, "staging") == staging
    assert members(cluster, "hall") == ["w1", "w2", "w3"]
    assert "warning" not in run_import(text)


def test_exact_groups_spares_what_only_leaves_out_and_what_groups_adds(cluster, run_import):
    run_import(FIRST + "[other]\nw4\n", "--groups", "hall")
    cluster.output("device_import", text=MOVED, only="w2", groups=["hall"], exact_groups=True)
    assert (members(cluster, "staging"), members(cluster, "production")) == (["w1"], ["w2", "w3"])
    assert members(cluster, "hall") == ["w1", "w2", "w3", "w4"]


def test_exact_groups_knows_a_device_by_its_alias(cluster, run_import):
    run_import(FIRST)
    cluster.output("device_set", devices="w1", also=["web1"])
    run_import(MOVED.replace("w1", "web1"), "--exact-groups")
    assert members(cluster, "staging") == ["w1"]


@pytest.mark.long
def test_a_group_may_span_the_pieces_of_a_large_file(cluster, run_import):
    run_import(FIRST + "[staging]\nw4\n[retired]\nw3\n")
    names = [f"big{number:03}" for number in range(600)]
    labels = " ".join(f"note{number}={'x' * 60}" for number in range(15))
    text = MOVED + "[retired]\n[staging]\n" + "".join(f"{name} {labels}\n" for name in names)
    assert len(text) > 512 << 10
    warnings = run_import(text)
    assert "staging" in warnings and "big" not in warnings and "w1" not in warnings, warnings
    run_import(text, "--exact-groups")
    assert (members(cluster, "staging"), members(cluster, "retired")) == ([*names, "w1"], [])


@pytest.mark.parametrize(
    "name", ["host_vars/w1.yml", "group_vars/staging/a", "group_vars/all.json"]
)
def test_fields_beside_an_inventory_are_not_lost(cluster, run_import, tmp_path, name):
    (file := tmp_path / name).parent.mkdir(parents=True)
    (tmp_path / name.split("/")[0] / "elsewhere.yml").write_text("ansible_user: other\n")
    file.write_text('{"ansible_ssh_port": 2222}\n')
    (tmp_path / "inventory").write_text(FIRST)
    said = cluster.cli("devices", "import", tmp_path / "inventory", check=False).stderr
    assert all(word in said for word in (name, WAY_OUT, "--list")) and not stored(cluster, "groups")
    assert WAY_OUT not in run_import("name,rack\nw1,r1\n")
    (tmp_path / "inventory").write_text(FIRST)
    for unreadable in ("$ANSIBLE_VAULT;1.1;AES256\n6231\n", "ansible_port: 1\nansible_port: 2\n"):
        file.write_text(unreadable)
        ended = cluster.cli("devices", "import", tmp_path / "inventory", check=False)
        assert ended.returncode and "may set an address" in ended.stderr
    file.write_text('{"ntp_server": "a"}\n')
    assert WAY_OUT in run_import(FIRST) and members(cluster, "staging") == ["w1", "w2"]


def test_a_comment_after_a_port_is_no_part_of_it(cluster, run_import):
    run_import("[db]\ndb01\n[db:vars]\nansible_port=2222  # checked\nansible_user='ops' # a\n")
    assert stored(cluster, "ssh") == {"db01": {"port": 2222, "user": "ops"}}


def test_an_inventory_directory_names_the_way_out(cluster, tmp_path):
    ended = cluster.cli("devices", "import", tmp_path, check=False)
    assert ended.returncode and WAY_OUT in ended.stderr and "--list" in ended.stderr, ended.stderr


def test_the_output_of_ansible_inventory_is_complete(cluster, run_import, tmp_path):
    (tmp_path / "host_vars").mkdir()
    address = cluster.nodes[0].host
    listing = {"_meta": {"hostvars": {"w1": {"ansible_host": address}}}}
    listing |= {"all": {"children": ["ungrouped", "staging"]}, "staging": {"hosts": ["w1"]}}
    assert WAY_OUT not in run_import(json.dumps(listing))
    assert (stored(cluster, "address"), members(cluster, "staging")) == ({"w1": address}, ["w1"])


def test_an_alias_for_ssh_is_left_out_with_a_warning(cluster, run_import):
    address = cluster.nodes[0].host
    warnings = run_import(f"[web]\nw1 ansible_host=jump+w1\nw2 ansible_host={address}\n")
    assert "ansible_host" in warnings and "left out" in warnings, warnings
    assert stored(cluster, "address") == {"w1": None, "w2": address}


def test_the_sum_row_of_a_spreadsheet_gets_a_warning(run_import):
    sheet = "name,rack\nw1,1\ntotal-1,2\n"
    assert "a sum" not in run_import(sheet, "--dry-run")
    assert "the row `Total` becomes a device" in run_import(f"{sheet}Total,3\n", "--dry-run")
