"""Redfish services that keep to the standard in uncommon ways, or that say why they refuse."""

import ssl

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from lab.devices import new_name, register, status, trust
from lab.redfish import RESET, ROOT, SYSTEM, SYSTEMS, Response, error, link, open_redfish, system

NEXT = "Members@odata.nextLink"
TLS_VERSIONS = pytest.mark.parametrize(
    "tls_version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=["tls1.2", "tls1.3"]
)
NEW_KEY = {
    "rsa": lambda: rsa.generate_private_key(65537, 2048),
    "p256": lambda: ec.generate_private_key(ec.SECP256R1()),
}


def add_pages(bmc):
    """Lists the systems B and C on a page each, and returns the path of the last page."""
    previous = SYSTEMS
    for skip, name in enumerate("BC", 1):
        page = f"{SYSTEMS}?$skip={skip}"
        path = f"{SYSTEMS}/{name}"
        bmc.tree[previous][NEXT] = page
        bmc.tree |= {page: {"Members": [link(path)]}, path: system(path)}
        previous = page
    return previous


def discover(cluster, bmc):
    """The ids of the systems that a discovery finds."""
    credential = new_name()
    cluster.output("credential_set", bmc.credential, name=credential)
    call = {"addresses": bmc.host, "port": bmc.port, "credentials": [credential]}
    return [row["system"] for row in cluster.exec("device_discover", call).output["systems"]]


def test_discovery_finds_the_systems_of_every_page(cluster, bmc):
    add_pages(bmc)
    assert discover(cluster, bmc) == ["A", "B", "C"]


def test_a_system_on_a_later_page_can_be_a_device(cluster, bmc):
    add_pages(bmc)
    bmc.tree[f"{SYSTEMS}/C"]["PowerState"] = "Off"
    device = register(cluster, bmc, bmc={"system": "C"})
    assert status(cluster, device, "power")["power"] == "off"


def test_a_loop_of_pages_ends(cluster, bmc):
    last_page = add_pages(bmc)
    bmc.tree[last_page][NEXT] = SYSTEMS
    found = discover(cluster, bmc)
    assert 1 <= sum(request.path == last_page for request in bmc.requests) <= 100
    assert len(found) == len(set(found))


@pytest.mark.parametrize(
    ("health", "expected"),
    [
        ({"Health": "Critical", "HealthRollup": "OK"}, "bad"),
        ({"Health": "Warning", "HealthRollup": "OK"}, "bad"),
        ({"Health": "OK", "HealthRollup": "Critical"}, "bad"),
        ({"Health": "OK", "HealthRollup": "OK"}, "ok"),
        ({"Health": "OK", "HealthRollup": None}, "ok"),
    ],
)
def test_health_is_the_worse_of_the_system_and_its_parts(cluster, bmc, health, expected):
    bmc.system["Status"] = health
    assert status(cluster, register(cluster, bmc), "health")["health"] == expected


@pytest.mark.parametrize(
    ("listed", "sent"),
    [(["Off"], ["Off"]), (["Off", "GracefulShutdown"], ["GracefulShutdown"]), ([], [])],
)
def test_soft_off_takes_the_gentlest_type_and_never_force_off(cluster, bmc, listed, sent):
    bmc.reset_types[:] = ["On", "ForceOff", *listed]
    result = cluster.exec("device_power", devices=register(cluster, bmc), to="soft_off")
    assert (bmc.resets, result.ok) == (sent, bool(sent)), result


@TLS_VERSIONS
@pytest.mark.parametrize("kind", NEW_KEY)
def test_a_certificate_of_version_1_is_pinned(cluster, bmc, kind, tls_version):
    bmc.use_key(NEW_KEY[kind](), version_1=True, tls_version=tls_version)
    device = register(cluster, bmc)
    assert status(cluster, device, "power")["power"] == "on"

    bmc.use_key(NEW_KEY[kind](), version_1=True, tls_version=tls_version)
    bmc.requests.clear()
    row = status(cluster, device, "power")
    assert (row["power"], bmc.requests) == ("refused", []), row


@TLS_VERSIONS
def test_a_key_of_p521_is_named_as_a_cause(cluster, bmc, tls_version):
    bmc.use_key(ec.generate_private_key(ec.SECP521R1()), tls_version=tls_version)
    why = trust(cluster, register(cluster, bmc, trusted=False))
    assert "P-521" in why
    assert "too old" not in why


@pytest.mark.parametrize("path", [f"{ROOT}/Sessions", f"{ROOT}/SessionService/Sessions"])
def test_sessions_are_opened_where_the_root_links_them(cluster, bmc, path):
    bmc.sessions_path = path
    bmc.tree[ROOT]["Links"] = {"Sessions": link(path)}
    device = register(cluster, bmc)
    assert status(cluster, device, "power")["power"] == "on"
    assert {request.path for request in bmc.posts} == {path}
    assert not bmc.tokens


def test_an_enclosure_is_not_switched_and_the_error_names_its_action(cluster, bmc):
    chassis = f"{ROOT}/Chassis"
    path = f"{chassis}/1"
    actions = {"#Chassis.Reset": {"target": f"{path}/Actions/Chassis.Reset"}}
    bmc.tree = {
        ROOT: {"RedfishVersion": "1.6.0", "Chassis": link(chassis)},
        chassis: {"Members": [link(path)]},
        path: system(path) | {"ChassisType": "Enclosure", "Actions": actions},
    }
    result = cluster.exec("device_power", devices=register(cluster, bmc), to="off")
    assert (result.ok, bmc.posts) == (False, [])
    assert "Chassis.Reset" in result.description


@pytest.mark.parametrize("missing", [None, "SerialNumber", "UUID"])
def test_a_new_spelling_of_the_maker_is_the_same_machine(cluster, bmc, missing):
    bmc.system.pop(missing, None)
    device = register(cluster, bmc)
    bmc.system["Manufacturer"] = "Initech Corp."
    cluster.output("device_power", devices=device, to="off")
    assert bmc.resets == ["ForceOff"]


@pytest.mark.parametrize(
    "change",
    [
        {"SerialNumber": "serial-Z"},
        {"UUID": "ffffffff-0000-4000-8000-000000000001"},
        {"Manufacturer": "Hooli", "SerialNumber": None, "UUID": None},
    ],
    ids=["serial", "uuid", "only-the-maker-is-known"],
)
def test_another_machine_is_still_refused(cluster, bmc, change):
    device = register(cluster, bmc)
    bmc.system |= change
    result = cluster.exec("device_power", devices=device, to="off")
    assert "another machine" in result.description
    assert not bmc.posts


def test_a_403_is_reported_with_the_message_of_the_bmc(cluster, bmc):
    device = register(cluster, bmc)
    refusal = error(403, "Change the password first.", "PasswordChangeRequired")
    bmc.intercept = lambda request: request.path != ROOT and refusal
    row = status(cluster, device, "power")
    assert row["power"] == "refused"
    assert "403" in row["why"]
    assert "Change the password first." in row["why"]


@pytest.mark.parametrize(
    ("code", "message"), [(503, "The service is starting."), (401, "Anonymous access is off.")]
)
def test_an_error_at_the_root_is_reported_with_the_message_of_the_bmc(cluster, bmc, code, message):
    bmc.intercept = lambda _: error(code, message)
    why = trust(cluster, register(cluster, bmc, trusted=False))
    assert str(code) in why
    assert message in why


def test_a_reset_that_gets_428_is_sent_with_if_match(cluster, bmc):
    etag = bmc.system["@odata.etag"] = '"4711"'

    def demand_precondition(request):
        if request.method != "POST" or request.headers["If-Match"] in (etag, "*"):
            return None
        return error(412 if request.headers["If-Match"] else 428, "Send the ETag.")

    bmc.intercept = demand_precondition
    cluster.output("device_power", devices=register(cluster, bmc), to="off")
    assert ["If-Match" in request.headers for request in bmc.posts] == [False, True]
    assert bmc.resets == ["ForceOff"]


def test_a_reset_that_gets_308_follows_it(cluster, bmc):
    moved = f"{SYSTEM}/Actions/Moved"

    def redirect(request):
        if request.path == RESET:
            return Response(308, headers={"Location": moved})
        return bmc.reset(request) if request.path == moved else None

    bmc.intercept = redirect
    cluster.output("device_power", devices=register(cluster, bmc), to="off")
    assert [request.path for request in bmc.posts] == [RESET, moved]
    assert bmc.posts[1].headers["Authorization"] == bmc.posts[0].headers["Authorization"]
    assert bmc.resets == ["ForceOff"]


def test_a_308_leads_to_no_other_bmc(cluster, bmc, tmp_path):
    with open_redfish(tmp_path) as other:
        away = Response(308, headers={"Location": f"https://{other.host}:{other.port}{RESET}"})
        bmc.intercept = lambda request: request.method == "POST" and away
        device = register(cluster, bmc, down_s=1)
        assert not cluster.exec("device_power", devices=device, to="off").ok
        assert not other.requests


@pytest.mark.parametrize("code", [404, 405])
def test_a_reset_that_cannot_work_is_sent_once(cluster, bmc, code):
    bmc.intercept = lambda request: request.method == "POST" and error(code, "Not here.")
    result = cluster.exec("device_power", devices=register(cluster, bmc, down_s=1), to="off")
    assert (result.ok, len(bmc.posts)) == (False, 1), result
    assert str(code) in result.description
