"""The inventory `tiebeam.cluster.devices`."""

from typing import Any
from urllib.parse import urlsplit

from ansible.plugins.inventory import BaseInventoryPlugin, Constructable

from ..plugin_utils.client import connect

DOCUMENTATION = """
name: devices
short_description: The devices of a Tiebeam cluster
description:
  - Each device is a host in its groups, with C(ansible_host) and C(tiebeam_labels).
  - The file's name must end in C(tiebeam.yml) or C(tiebeam.yaml).
extends_documentation_fragment: [constructed]
options:
  plugin:
    description: This plug-in's name.
    required: true
    choices: [tiebeam.cluster.devices]
  devices:
    description: Selectors of devices, such as C(rack=r1).
    type: list
    elements: str
    default: [all]
"""

EXAMPLES = """
plugin: tiebeam.cluster.devices
keyed_groups:
  - {key: tiebeam_labels.rack, prefix: rack}
"""


class InventoryModule(BaseInventoryPlugin, Constructable):
    NAME = "tiebeam.cluster.devices"

    def verify_file(self, path: str) -> bool:
        return path.endswith(("tiebeam.yml", "tiebeam.yaml")) and bool(super().verify_file(path))

    def parse(self, inventory: Any, loader: Any, path: str, cache: bool = True) -> None:
        super().parse(inventory, loader, path, cache)
        self._read_config_data(path)
        params = {"devices": self.get_option("devices"), "details": True}
        with connect() as client:
            rows = client.exec("device_list", params, volatile=True).output["rows"]
        for row in rows:
            self.add_device(inventory, row)

    def add_device(self, inventory: Any, row: dict[str, Any]) -> None:
        name = row["device"]
        inventory.add_host(name)
        for group in filter(None, row["groups"].split(",")):
            inventory.add_host(name, inventory.add_group(group))
        # A label never becomes a variable of its own, because it may be `ansible_connection`.
        variables = {"tiebeam_labels": row["labels"], **connection_variables(row["address"])}
        for key, value in variables.items():
            inventory.set_variable(name, key, value)
        strict = self.get_option("strict")
        self._set_composite_vars(self.get_option("compose"), variables, name, strict)
        self._add_host_to_composed_groups(self.get_option("groups"), variables, name, strict)
        self._add_host_to_keyed_groups(self.get_option("keyed_groups"), variables, name, strict)


def connection_variables(address: str) -> dict[str, Any]:
    """An address may have the port of ssh. An IPv6 address then has brackets."""
    if address.count(":") != 1 and not address.startswith("["):
        return {"ansible_host": address}
    parts = urlsplit(f"//{address}")
    return {"ansible_host": parts.hostname} | ({"ansible_port": parts.port} if parts.port else {})
