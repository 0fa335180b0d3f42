"""Calls below `/apis/fas/v1`, as a script for HPE's Firmware Action Service makes them."""

import requests

from .cluster import PASSWORD, PATIENCE, wait_for

NIL_ID = "00000000-0000-0000-0000-000000000000"
UNKNOWN_ID = "5d0c1f7e-8a34-4b6d-9e21-7c3f0a9b4d58"


def named(*bmcs):
    """The filter that selects these machines."""
    return {"stateComponentFilter": {"xnames": [bmc.name for bmc in bmcs]}}


def dry_run(filters, **command):
    """The body of an action that needs no rollback image."""
    return filters | {"command": {"restoreNotPossibleOverride": True} | command}


def update(filters, **command):
    return dry_run(filters, overrideDryrun=True, **command)


class Fas:
    """One user's calls to one node."""

    def __init__(self, cluster, user="admin", node=None):
        self.url = f"{(node or cluster.nodes[0]).url}/apis/fas/v1"
        self._options = {"auth": (user, PASSWORD), "verify": str(cluster.ca_file)}
        # A redirect would lose the login, so every node has to answer by itself.
        self._options |= {"timeout": PATIENCE, "allow_redirects": False}

    def send(self, method, path, **options):
        with requests.Session() as session:
            session.trust_env = False
            return session.request(method, self.url + path, **self._options | options)

    def call(self, method, path, status, **options):
        """Asserts the response's status, and returns its body."""
        response = self.send(method, path, **options)
        assert response.status_code == status, f"{path}: {response.status_code} {response.text}"
        return response.json() if response.content else None

    def get(self, path, **options):
        return self.call("GET", path, 200, **options)

    def refusal(self, method, path, status, **options):
        """Asserts a problem document (RFC 9457), and returns its detail."""
        problem = self.call(method, path, status, **options)
        assert set(problem) == {"type", "title", "status", "detail"}, problem
        assert problem["status"] == status, problem
        return problem["detail"]

    def start(self, body, **query):
        """Creates an action, and returns its id."""
        return self.call("POST", "/actions", 202, json=body, params=query)["actionID"]

    def action_ids(self):
        return [action["actionID"] for action in self.get("/actions")["actions"]]

    def status(self, action):
        return self.get(f"/actions/{action}/status")

    def counts(self, action):
        counts = self.status(action)["operationCounts"]
        return {state: count for state, count in counts.items() if count}

    def operations(self, action):
        """The action's operations by xname and target."""
        groups = self.get(f"/actions/{action}/operations")["operationDetails"].values()
        operations = [each for group in groups for each in group["operationKeys"]]
        found = {(each["xname"], each["target"]): each for each in operations}
        assert len(found) == len(operations), f"a target has two operations: {operations}"
        return found

    def states(self, action):
        return {key: each["state"] for key, each in self.operations(action).items()}

    def wait(self, action, state="completed"):
        """Waits for the action's state, and returns the states of its operations."""
        wait_for(f"{action} is {state}", lambda: self.status(action)["state"] == state)
        return self.states(action)

    def run(self, body):
        return self.wait(self.start(body))

    def snapshot(self, name, body):
        """Creates a snapshot, and returns it once it is ready."""
        created = self.call("POST", "/snapshots", 201, json=body | {"name": name})
        assert created == {"name": name}, created
        wait_for(f"{name} is ready", lambda: self.get(f"/snapshots/{name}")["ready"])
        return self.get(f"/snapshots/{name}")

    def restore(self, name, **query):
        """Returns the id of the action that goes back to a snapshot."""
        query = {"confirm": "yes"} | query
        return self.call("POST", f"/snapshots/{name}/restore", 202, params=query)["actionID"]

    def image(self, model, version):
        """The only listed image of this version for this model."""
        fitting = (one for one in self.get("/images")["images"] if model in one.get("models", []))
        [image] = [one for one in fitting if one["firmwareVersion"] == version]
        return image
