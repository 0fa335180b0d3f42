"""The local agent before three nodes, beside a Consul client agent before three servers."""

import json
import re
import statistics
import time
from pathlib import Path

import pytest

from agent.local import Plain
from consul.agents import consul_program, real_consul
from lab.cluster import own_address, wait_for
from lab.neighbour import serving

pytestmark = pytest.mark.bench
ROUNDS, READS, CHANGES = 5, 500, 20


def read_ms(local, query):
    with local.on_one_connection() as one:
        began = time.perf_counter()
        assert {one.get(f"shop/port{query}").status for _ in range(READS)} == {200}
    return (time.perf_counter() - began) * 1000 / READS


def watch_ms(local):
    """From the start of a write, until a watcher has its value."""
    times = []
    with local.on_one_connection() as writer, local.on_one_connection() as watcher:
        for _ in range(CHANGES):
            watch = watcher.send("GET", f"shop/port?index={watcher.get('shop/port').index}")
            time.sleep(0.05)
            began, value = time.perf_counter(), str(time.time_ns())
            write = writer.send("PUT", "shop/port", value)
            assert watch.answer().pairs() == [("shop/port", value)]
            times.append((time.perf_counter() - began) * 1000)
            write.answer()
    return statistics.median(times)


def resident_mb(process):
    return (
        int(re.search(r"VmRSS:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())[1]) / 1024
    )


@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_a_read_a_watch_and_the_memory_beside_consuls_agent(cluster, agent, tmp_path_factory):
    folder, host = tmp_path_factory.mktemp("consul"), own_address()
    with real_consul(folder, 3) as (server, _):
        server.put("shop/port", "1")
        settings = {
            "bind_addr": host,
            "client_addr": host,
            "data_dir": "client",
            "node_name": "web",
        }
        settings |= {
            "retry_join": [server.host],
            "ports": {"dns": -1},
            "disable_update_check": True,
        }
        settings |= {"ca_file": "authority.pem", "verify_outgoing": True}
        settings |= {"acl": {"enabled": True, "tokens": {"default": server.token}}}
        (folder / "client.json").write_text(json.dumps(settings))
        argv = [consul_program(), "agent", "-config-file=client.json"]
        with serving(argv, folder / "client.log", (host, 8500), env={}) as process:
            theirs, ours = Plain(host, token=""), agent.start()
            wait_for("Consul's agent", lambda: theirs.get("shop/port").status == 200)
            for name, measure in {
                "a consistent read, ms": lambda it: read_ms(it, "?consistent"),
                "a default read, ms": lambda it: read_ms(it, ""),
                "a change reaches a watcher, ms": watch_ms,
                "resident memory, MB": lambda it: resident_mb(
                    process if it is theirs else ours.process
                ),
            }.items():
                rounds = [(measure(ours), measure(theirs)) for _ in range(ROUNDS)]
                own, other = map(statistics.median, zip(*rounds, strict=True))
                print(
                    f"\n{name}: Tiebeam {own:.2f}, Consul {other:.2f}, ratio {own / other:.2f}",
                    end="",
                )
