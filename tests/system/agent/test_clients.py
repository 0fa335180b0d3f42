"""Real clients that have no setting, because the agent has Consul's address."""

import contextlib
import os
import re
import subprocess

import pytest

from agent.local import LocalAgent, old_consul, turn_off, turn_on
from consul.agents import consul_program
from consul.test_tools import consul_template, tools  # noqa: F401
from lab.browser import Profile, launcher
from lab.cluster import PATIENCE, lacking, wait_for
from lab.folders import CHECKOUT

pytestmark = pytest.mark.long
# The manual's users, and those of every system that stand for them.
USERS = {"shop": "daemon", "eve": "nobody"}


@pytest.mark.timeout(900)
@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_the_transcript_and_consul_template(cluster, tools, tmp_path_factory):  # noqa: F811
    """One test has both, because there is only one 127.0.0.1:8500."""
    if os.geteuid():
        lacking("root, to call as another user")
    folder = tmp_path_factory.mktemp("machine")
    page = (CHECKOUT / "daemon/docs/move-a-service.md").read_text()
    flags = re.search(r"\$ tiebeam agent (.*) &", page)[1]
    print(f"\n$ tiebeam agent {flags} &")
    flags = flags.replace("--users shop", "--users daemon").replace("/var/lib", str(folder))
    with old_consul(folder, "127.0.0.1"), LocalAgent(cluster, folder, "127.0.0.1") as agent:
        agent.start(flags)
        printed = []
        for user, words in re.findall(r"^(shop|eve)\$ +consul ([^#\n]*)", page, re.MULTILINE):
            # The user may be unable to reach the program's folder.
            with consul_program().open("rb") as file:
                argv = [f"/proc/self/fd/{file.fileno()}", *words.split()]
                options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
                options |= {"user": USERS[user], "pass_fds": [file.fileno()], "cwd": "/"}
                printed.append(subprocess.run(argv, env={}, timeout=PATIENCE, **options).stdout)
            print(f"{user}$ consul {words}\n{printed[-1]}", end="")
        assert printed[:2] == ["8443\n", "consul\n"]
        assert "Unexpected response code: 403" in printed[2]

        file, seen = folder / "host", []

        def wait_until_rendered(text):
            def look():
                now = file.read_text() if file.exists() else None
                seen.extend([now] if now and [now] != seen[-1:] else [])
                return now == text

            wait_for(f"{text} in the file", look, pause=0.01)

        cluster.client.config_set("app/shop/db/host", "db1")
        with consul_template(tools, agent, folder):
            wait_until_rendered("db1")
            (late := cluster.master()).kill9()
            cluster.client.config_set("app/shop/db/host", "db2")
            wait_until_rendered("db2")
        turn_off(cluster)
        for is_late_node_back in (False, True):
            # That node has only the old value.
            if is_late_node_back:
                late.start(wait=False)
                wait_for("the node listens", lambda: late.status("/health/live") == 200)
            agent.start(flags)
            file.unlink()
            with consul_template(tools, agent, folder):
                wait_until_rendered("db2")
                if is_late_node_back:
                    turn_on(cluster)
                    cluster.client.config_set("app/shop/db/host", "db3")
                    wait_until_rendered("db3")
        print("consul-template has rendered", seen)
        assert seen == ["db1", "db2", "db3"]


def test_a_page_in_chromium_reads_and_writes_nothing(cluster, agent):
    url = f"http://{agent.start().address}/v1/kv/shop/port"
    with (
        launcher() as launch,
        contextlib.closing(
            launch(f"--host-resolver-rules=MAP rebound.test {agent.host}")
        ) as browser,
        contextlib.closing(Profile(browser)) as profile,
    ):
        page = profile.context.new_page()
        for address in (url.replace(agent.host, "rebound.test"), url):
            assert page.goto(f"{address}?raw").status == 403
            read = "it => fetch(it).then(it => it.text())"
            assert "serves no web page" in page.evaluate(read, f"{address}?raw")
            write = "it => fetch(it, {method: 'PUT', body: '1'}).then(it => it.status)"
            assert page.evaluate(write, address) == 403
    assert cluster.client.config_get("app/shop/port") == 8443
