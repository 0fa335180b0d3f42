"""A cluster that serves images, with simulated machines as its devices."""

import contextlib
import itertools
import json

from .bmcs import PASSWORD, USER, Farm, image_bytes
from .cluster import Cluster

IMAGES_PORT = 20080
COMPONENTS = ("bmc", "bios", "cpld", "raid", "nic", "backplane", "psu")
USUAL_RESTART = {"bmc": "bmc", "psu": "none", "other": "none"}


@contextlib.contextmanager
def open_site(folder, size=1, look_s=0.1, settings=None, environment=None):
    depot = folder / "depot"
    depot.mkdir()

    def all_settings(node):
        images = {"images.listen": f"{node.host}:{IMAGES_PORT}", "images.folder": depot}
        return images | (settings or {})

    with Farm(folder / "farm") as farm, Cluster(folder, size, all_settings, environment) as cluster:
        cluster.output("credential_set", name="bmc", user=USER, secret=PASSWORD)
        # Without an address, members would look each device's name up.
        profile = {"address": farm.host, "bmc": {"credential": "bmc"}, "look_s": look_s}
        cluster.output("device_define", {"what": "profile", "name": "default", "as": profile})
        yield Site(cluster, farm, depot)


class Site:
    def __init__(self, cluster, farm, depot):
        self.cluster = cluster
        self.farm = farm
        self.depot = depot
        self._numbers = itertools.count(1)

    def machine(self, name=None, device=None, **options):
        """A trusted device with the fields `device`. Returns its BMC, made by `Farm.add`."""
        bmc = self.farm.add(name or f"m{next(self._numbers):03}", **options)
        self.register([bmc], **device or {})
        return bmc

    def register(self, bmcs, **fields):
        """Makes trusted devices, called like their BMCs. Blades are called `NAME-SYSTEM`."""
        entries = {}
        for bmc in bmcs:
            for host in bmc.hosts or [None]:
                name, way = bmc.name, {"address": bmc.address} | fields.get("bmc", {})
                if len(bmc.hosts) > 1:
                    name, way["system"] = f"{name}-{host.id}", host.id
                entries[name] = fields | {"bmc": way} | self.login(host)
        names = list(entries)
        for at in range(0, len(names), 200):
            some = {name: entries[name] for name in names[at : at + 200]}
            self.cluster.output("device_import", format="yaml", text=json.dumps(some))
            trust = self.cluster.output("device_trust", devices=list(some))
            assert not trust.get("why"), trust
        return names

    def login(self, host):
        """The device's fields for ssh, if the machine has a login."""
        if not (host and host.ssh):
            return {}
        key = self.farm.login_key.read_text()
        self.cluster.output("credential_set", name="ssh", user=host.ssh["user"], secret=key)
        return {"ssh": host.ssh | {"credential": "ssh"}}

    def image(self, target, version, name=None, model="R1", size=2000, **fields):
        """Loads an image for the item with this id, and returns the image's name."""
        name = name or f"image-{next(self._numbers)}"
        component = next((each for each in COMPONENTS if each in target.lower()), "other")
        fits = {"models": [model], "targets": [target]}
        fields = {"component": component, "version": version, "fits": fits} | fields
        restart = fields.get("restart") or USUAL_RESTART.get(fields["component"], "host")
        (self.depot / f"{name}.bin").write_bytes(image_bytes(target, version, restart, size))
        call = {"from": f"{name}.bin", "image": name, "fields": fields}
        loaded = self.cluster.output("firmware_image_load", call)
        assert loaded["added"] == [name], loaded
        return name

    def held(self, device):
        """The device's hold, or None."""
        return self.cluster.client.config_get(f"devices/{device}").get("held")
