"""What a cluster exports, it takes back. Other calls keep their smaller limit."""

import json
from datetime import UTC, datetime, timedelta

import pytest
import tiebeam

from lab.cluster import PASSWORD
from lab.records import wait_for_record

MIB = 1 << 20
SLOW = 300


# The limit counts bytes, while the CPU time grows with the number of values.
@pytest.mark.parametrize(
    ("count", "width"), [(27, 2000), pytest.param(4700, 32, marks=pytest.mark.long)]
)
def test_an_export_is_imported_applied_and_undone(make_cluster, tmp_path, count, width):
    def hosts(mark):
        return {
            f"host{at}": {f"opt{key}": f"{mark} {at} {key}".ljust(width, ".") for key in range(20)}
            for at in range(count)
        }

    source, target = make_cluster(), make_cluster()
    values, file = hosts("new"), tmp_path / "export.yaml"
    assert len(json.dumps(values, separators=(",", ":"))) > MIB
    source.client.config_set("app/hosts", values, timeout=SLOW)
    target.client.config_set("app/hosts", hosts("old"), timeout=SLOW)

    file.write_text(source.cli("config", "export", "app").stdout)
    target.cli("config", "import", file, "--path", "app", "--yes", limit=SLOW)
    assert target.client.config_get("app/hosts") == values
    target.cli("config", "undo", "last", "--yes", limit=SLOW)
    assert target.client.config_get("app/hosts") == hosts("old")

    file.write_text(source.cli("cluster", "export").stdout)
    assert not source.cli("cluster", "diff", file, limit=SLOW).stdout
    source.client.config_set("app/hosts", hosts("odd"), timeout=SLOW)
    source.cli("cluster", "apply", file, "--yes", limit=SLOW)
    assert source.client.config_get("app/hosts") == values

    target.nodes[0].restart()
    learner = target.add_learner(SLOW)
    target.output("node_wait_ready", nids=[learner.id])
    assert target.cli("status", check=False).returncode == 0


def test_a_large_change_is_forwarded_and_can_wait(make_cluster):
    cluster = make_cluster(2, settings={"rpc.on_follower": "forward"})
    follower = next(node for node in cluster.nodes if node is not cluster.master())
    params = {"path": "app/texts", "value": {f"t{at}": f"{at} " * 150_000 for at in range(7)}}
    login = {"user": "admin", "password": PASSWORD, "ca": cluster.ca_file}
    with tiebeam.Client(follower.url, learn=False, **login) as client:
        soon = (datetime.now(UTC) + timedelta(seconds=2)).isoformat()
        job = client.call("job_start", ["config_set", {"params": params, "not_before": soon}])
    wait_for_record(cluster, job)
    assert cluster.client.config_get("app/texts") == params["value"]


def test_other_jobs_and_larger_bodies_are_refused(make_cluster):
    cluster = make_cluster()
    with pytest.raises(tiebeam.TooLarge, match="command_run may have 1 MiB"):
        cluster.exec("command_run", argv=["/bin/cat"], stdin="x" * MIB)
    with pytest.raises(tiebeam.TooLarge, match=f"at most {8 * MIB} bytes"):
        cluster.client.config_set("app/huge", "x" * 8 * MIB)
