"""Registering single devices, and reading their rows."""

import itertools

_numbers = itertools.count(1)


def new_name():
    return f"d{next(_numbers):03}"


def status(cluster, device, *checks):
    """The device's row, never from a shared answer."""
    call = {"devices": device, "checks": list(checks), "max_age_s": 0, "timeout_s": 50}
    (row,) = cluster.output("device_status", call)["rows"]
    return row


def trust(cluster, device):
    """Runs `device_trust`, and returns the reasons why it failed, as one string."""
    result = cluster.exec("device_trust", devices=device)
    return "; ".join(result.output.get("why") or ())


def register(cluster, server, trusted=True, **fields):
    """Makes a device of a `Redfish`, `Ipmi` or `Sshd`, and returns its name.

    The device has a credential of the same name, so a pause after a denial reaches no other test.
    """
    name = new_name()
    cluster.output("credential_set", server.credential, name=name)
    access = server.access | {"credential": name} | fields.pop(server.field, {})
    fields = {"address": server.host, "down_s": 2, "up_s": 2, server.field: access} | fields
    cluster.output("device_set", fields, devices=name)
    if trusted:
        why = trust(cluster, name)
        assert not why, why
    return name
