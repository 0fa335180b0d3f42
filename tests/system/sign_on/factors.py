"""A cluster whose group `ops` needs a second factor, and what its logins are told."""

from lab.cluster import new_id, own_address
from sign_on.logins import rpc


def ask_for_factors(cluster):
    """Returns the cluster, in which `device_hold` and `group_list` now need a fresh code."""
    cluster.output("group_create", groupname="ops", groupid=3500)
    login = {"totp_groups": ["ops"], "totp_jobs": ["device_hold", "group_list"]}
    cluster.output("general_settings", changes={"login": login})
    return cluster


def new_administrator(cluster):
    """The name of one who needs a factor, and has none yet. A device has the same name."""
    name = f"dana{new_id()}"
    cluster.user(name, "exaadm")
    cluster.output("user_modify", username=name, additional_groups=["ops"])
    cluster.output("device_set", devices=name, address=own_address())
    return name


def answer(cluster, *params, **options):
    """`token`, the name and field of an error, or the text of a refusal."""
    response = rpc(cluster, "user_login", *params, **options)
    if response.status_code != 200:
        return f"{response.status_code} {response.text}"
    data = response.json().get("error", {}).get("data")
    return f"{data['name']} {data.get('field')}" if data else "token"
