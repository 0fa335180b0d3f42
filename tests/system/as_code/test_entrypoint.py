"""The image's entrypoint as plain processes."""

import pytest

from as_code.containers import Compose


@pytest.fixture
def compose(tmp_path_factory):
    with Compose(tmp_path_factory.mktemp("c")) as stack:
        yield stack


def kill_when(member, *paths):
    """Starts it, and kills it as soon as its volume has one of these paths."""
    member.start()
    member.wait_until(paths, lambda: any((member.volume / it).exists() for it in paths), 0.002)
    member.kill()


def test_nodes_start_in_any_order_restart_and_lose_a_volume(compose):
    for member in reversed(compose.members):
        member.start()
    compose.wait_for_voters(compose.members)
    folder = compose.founder.folder
    assert list(folder.glob("*/node.token*")) == []
    (folder / "password").rename(folder / "away")
    compose.check_restart()
    (folder / "away").rename(folder / "password")
    compose.check_lost_volume()


def test_kills_during_the_first_start_and_a_token_in_place_of_the_password(compose):
    founder, (joiner, invited) = compose.founder, compose.joiners
    kill_when(founder, "node/keys")
    kill_when(founder, "node/identity")
    founder.start()
    kill_when(joiner, "node.token", "node/identity")
    kill_when(joiner, "node/keys")
    kill_when(joiner, "node/keys/ca.crt")
    joiner.start()

    token = invited.folder / "token"
    token.write_text(compose.exec("node_token")["token"] + "\n")
    absent = {"ADMIN_PASSWORD_FILE": None, "BOOTSTRAP_DIR": invited.folder / "absent"}
    invited.variables |= absent | {"JOIN_TOKEN_FILE": token}
    invited.start()
    compose.wait_for_voters(compose.members)

    joiner.lose_volume()
    assert "node remove" in joiner.fails(1).replace("_", " ")


@pytest.mark.parametrize(
    ("variables", "cause"),
    [
        ({"NODE_ID": None}, "NODE_ID"),
        ({"NODE_ADDRESS": ""}, "NODE_ADDRESS"),
        ({"CLUSTER_NAME": None}, "either CLUSTER_NAME or JOIN"),
        ({"JOIN": "n11.invalid:20003"}, "either CLUSTER_NAME or JOIN"),
        ({"ADMIN_PASSWORD_FILE": None}, "ADMIN_PASSWORD_FILE"),
        ({"ADMIN_PASSWORD_FILE": "/nonexistent"}, "cannot read /nonexistent"),
        ({"ADMIN_PASSWORD_FILE": "/dev/null"}, "empty"),
    ],
)
def test_a_missing_variable_ends_the_first_start(compose, variables, cause):
    compose.founder.variables |= variables
    assert cause in compose.founder.fails(2)
    assert list(compose.founder.volume.iterdir()) == []
