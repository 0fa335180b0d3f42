"""`tiebeam lock` against three nodes. `-s` prints the manual's example."""

import contextlib
import io
import os
import re
import signal
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import tiebeam

from consul.agents import Agent, follower
from lab.answers import assert_names, wait_for_answer
from lab.cluster import PATIENCE, PORT, need, new_id, program, wait_for
from lab.transcript import CTRL_C, Terminal
from locks.holders import (
    HOLD,
    LOST,
    NOT_FREE,
    SHORTEST_TTL,
    Holder,
    holders,
    is_alive,
    lock,
    locker,
    next_fence,
    outlast_the_shortest_ttl,
    variables,
    wait_for_waiters,
)
from teams.company import Person

SHORT = f"--ttl {SHORTEST_TTL}"
# Only SIGKILL ends these: the shell, a child, an orphan, and an orphan with a session of its own.
STUBBORN_FAMILY = f"""trap '' TERM HUP
sleep 900 & child=$!
orphan=$(sleep 900 >/dev/null & echo $!)
daemon=$(setsid sh -c 'sleep 900 >/dev/null & echo $!')
echo family $$ $child $orphan $daemon
{HOLD}"""
POLITE = "trap 'echo terminated; exit 0' TERM; echo fence $TIEBEAM_FENCE; sleep 900 & wait"


def survivors(pids):
    """A script that prints which of these processes exist when it begins."""
    return f"echo alive $(for p in {' '.join(pids)}; do [ -e /proc/$p ] && echo $p; done); {HOLD}"


def test_the_example_at_a_follower(make_cluster, tmp_path, monkeypatch):
    cluster = make_cluster(3)
    node = follower(cluster)
    cluster.output("user_create", username="shop", userid=new_id(), group="exausers")
    token = cluster.output("token_create", username="shop", name="web")["token"]
    monkeypatch.chdir(tmp_path)
    for file, mode, text in [
        ("token", 0o600, token),
        ("report.sh", 0o700, '#!/bin/sh\necho "report with fence $TIEBEAM_FENCE"\nread line\n'),
        ("migrate.sh", 0o700, '#!/bin/sh\necho "migrating, lock held: $CONSUL_LOCK_HELD"\n'),
    ]:
        (tmp_path / file).touch(mode)
        (tmp_path / file).write_text(text)
    own = cluster.cli_environment() | {"TIEBEAM_URL": node.url}
    admin = Terminal(own)
    own = {key: own[key] for key in ("HOME", "TIEBEAM_URL", "TIEBEAM_CA")}
    web1, web2 = (Terminal(own | {"TIEBEAM_TOKEN_FILE": "token"}, it) for it in ("web1", "web2"))

    admin("tiebeam permit issue shop --may lock --paths app/locks")
    with web1.typing("tiebeam lock report -- ./report.sh") as first:
        fence = first.shows(r"fence (\d+)\n")[1]
        held = rf"error: shop on {re.escape(socket.gethostname())} has held report since "
        with (
            contextlib.redirect_stdout(io.StringIO()) as meanwhile,
            web2.typing("tiebeam lock report --wait 0 -- ./report.sh", NOT_FREE) as second,
        ):
            second.shows(rf"\A{held}[\d :-]+ \(fence {fence}\)\n\Z")
        first.press("\n")
    print(meanwhile.getvalue(), end="")

    line = "lock -n 2 locks/migrate ./migrate.sh"
    printed = Agent(node.host, PORT, cluster.ca_file, token).consul(line)
    print(f"$ consul {line}\n{printed}", end="")
    assert printed == "migrating, lock held: true\n"

    admin("tiebeam general settings --changes '{locks: {prefixes: [locks/, service/, tfstate/]}}'")
    prefixes = cluster.output("settings_list")["locks"]["prefixes"]["value"]
    assert prefixes == ["locks/", "service/", "tfstate/"]


@pytest.mark.parametrize(
    ("command", "status", "text"),
    [
        ("true", 0, ""),
        ("sh -c 'echo bad >&2; exit 3'", 3, "bad\n"),
        ("sh -c 'kill -KILL $$'", 137, ""),
        (f"sh -c 'exit {LOST}'", LOST, ""),
        ("echo --wait -n --help -- list", 0, "--wait -n --help -- list\n"),
        ("./nothing", 127, "error: cannot run ./nothing: No such file.*"),
        ("/dev/null", 126, "error: cannot run /dev/null: Permission denied.*"),
    ],
)
def test_the_status_is_the_commands_and_the_lock_is_free_then(shop, name, command, status, text):
    assert re.fullmatch(text, lock(shop, f"{name} -- {command}", status), re.S)
    assert holders(shop, name) == []


def test_a_wait_ends_with_75_and_runs_nothing(shop, name):
    with Holder(shop, name) as first:
        fence = first.fence()
        for seconds in (0, 1):
            said = lock(shop, f"{name} --wait {seconds} -- echo begun", NOT_FREE)
            assert shop.username in said and f"(fence {fence})" in said and "begun" not in said
        first.finish()


def test_the_command_gets_standard_input(shop, name):
    assert lock(shop, f"{name} -- tr a-z A-Z", stdin="one\ntwo\n") == "ONE\nTWO\n"


def test_each_holder_has_a_higher_fence(shop, name):
    first, second, third = (next_fence(shop, name) for _ in range(3))
    assert 0 < first < second < third


def test_without_a_command_the_word_after_lock_names_a_job(cluster, shop):
    with Holder(shop, "list") as holder:
        holder.fence()
        assert cluster.cli("lock", "list", "--json").stdout.strip() == "[]"
        assert shop.username in cluster.cli("lock", "holders").stdout
        assert "job_id" in cluster.cli("lock", "release", check=False).stderr
        holder.finish()


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("report --ttl 9 -- echo begun", "ttl.*10 to 120"),
        ("report --ttl 121 -- echo begun", "ttl.*10 to 120"),
        ("report --ttl soon -- echo begun", "--ttl"),
        ("report -n 0 -- echo begun", "holders.*from 1"),
        ("report --wait=-1 -- echo begun", "--wait"),
        ("shop//report -- echo begun", "name"),
        ("'' -- echo begun", "name"),
        ("report --", "COMMAND"),
        ("-- echo begun", "NAME"),
    ],
)
def test_a_bad_option_is_named(shop, line, words):
    said = lock(shop, line, status=2)
    assert re.search(words, said) and not said.startswith("begun"), said


@pytest.mark.parametrize("line", ["report ./report.sh", "shop/report --wait 0 ./report.sh"])
def test_a_forgotten_separator_is_named(shop, line):
    assert re.search(r"tiebeam lock .*-- ", lock(shop, line, status=2))


def test_a_user_without_a_permit_is_told_which_one(cluster, name):
    with Person(cluster) as stranger:
        said = lock(stranger, f"{name} -- echo begun", status=3)
    assert f"`lock` in `may` for app/locks/{name}\n" in said and "begun" not in said


@pytest.mark.long
def test_waiters_are_served_in_order(cluster, shop, name):
    with contextlib.ExitStack() as stack:
        first, waiters = stack.enter_context(Holder(shop, name)), []
        first.fence()
        for count in range(1, 7):
            waiters.append(stack.enter_context(Holder(shop, name, "echo fence $TIEBEAM_FENCE")))
            wait_for_waiters(cluster, count)
        # A waiter that dies holds up nobody.
        waiters.pop(0).process.kill()
        # Each of them has then asked anew, and must have kept its place.
        outlast_the_shortest_ttl(shop)
        first.finish()
        fences = [waiter.fence() for waiter in waiters]
    assert fences == sorted(set(fences))


@pytest.mark.long
def test_so_many_hold_it_at_once(cluster, shop, name):
    with Holder(shop, f"{name} -n 2") as first, Holder(shop, f"{name} -n 2") as second:
        fences = {first.fence(), second.fence()}
        assert {row["fence"] for row in holders(shop, name)} == fences and len(fences) == 2
        assert lock(shop, f"{name} -n 2 --wait 0 -- true", NOT_FREE).count("has held") == 2
        for other in (1, 3):
            assert "up to 2" in lock(shop, f"{name} -n {other} -- true", status=2)
        with Holder(shop, f"{name} -n 2") as third:
            wait_for_waiters(cluster, 1)
            first.finish()
            assert third.fence() > max(fences)
            second.finish()
            third.finish()
    lock(shop, f"{name} -n 3 --wait 0 -- true")


@pytest.mark.long
@pytest.mark.parametrize("word", ["HUP", "INT", "QUIT", "TERM", "USR1", "USR2"])
def test_a_signal_is_passed_on_and_the_lock_is_kept(shop, name, word):
    script = f"trap 'echo got it' {word}; echo fence $TIEBEAM_FENCE; read x; cat; exit 7"
    # A test that runs in the background would hand down ignored signals.
    number = signal.Signals[f"SIG{word}"]
    before = signal.signal(number, signal.SIG_DFL)
    holder = Holder(shop, name, script)
    signal.signal(number, before)
    with holder:
        holder.fence()
        holder.process.send_signal(number)
        holder.said("got")
        assert holders(shop, name)
        holder.process.stdin.close()
        holder.ends_with(7)
    assert holders(shop, name) == []


@pytest.mark.long
def test_a_terminal_reaches_the_command_and_ctrl_c_comes_once(shop, name):
    script = 'trap "echo interrupted" INT; echo ready; until read x; do :; done; echo "got $x"'
    with Terminal(variables(shop)).typing(f"tiebeam lock {name} -- sh -c '{script}'") as screen:
        screen.shows("ready\n")
        screen.press(CTRL_C)
        screen.shows("interrupted\n")
        assert holders(shop, name)
        screen.press("this\n")
        screen.shows("got this")
        assert screen.text.count("interrupted") == 1


@pytest.mark.long
def test_sigkill_ends_all_descendants_and_the_lock_passes_on(cluster, shop, name):
    need("setsid")
    with Holder(shop, f"{name} {SHORT}", STUBBORN_FAMILY) as first:
        fence, family = first.fence(), first.said("family")
        assert len(family) == 4 and all(map(is_alive, family))
        with Holder(shop, name, survivors(family)) as second:
            wait_for_waiters(cluster, 1)
            first.process.kill()
            assert second.said("alive") == [] and second.fence() > fence
            second.finish()
    answer = wait_for_answer(shop, f"lock:{name}", "is free", f"fence {second.fence()}")
    assert_names(answer["rows"][1]["text"], f"fence {fence}", "expired")


@pytest.mark.long
def test_the_keeper_ends_the_command_of_a_stopped_process_before_the_next_begins(shop, name):
    with Holder(shop, f"{name} {SHORT}", STUBBORN_FAMILY) as first:
        fence, family = first.fence(), first.said("family")
        first.process.send_signal(signal.SIGSTOP)
        with Holder(shop, name, survivors(family)) as second:
            assert second.said("alive") == [] and second.fence() > fence
            first.process.send_signal(signal.SIGCONT)
            first.ends_with(LOST)
            assert f"the lock {name} was lost" in first.printed
            assert [row["fence"] for row in holders(shop, name)] == [second.fence()]
            second.finish()


@pytest.mark.long
def test_the_death_of_the_keeper_ends_the_command_before_the_next_begins(shop, name):
    with Holder(shop, name, f"echo keeper $PPID; {STUBBORN_FAMILY}") as first:
        family = first.said("family")
        with Holder(shop, name, survivors(family)) as second:
            os.kill(int(*first.said("keeper")), signal.SIGKILL)
            assert second.said("alive") == []
            first.ends_with(137)
            second.finish()


@pytest.mark.long
def test_a_child_in_the_background_keeps_the_lock(shop, name):
    script = "exec 3<&0; setsid cat <&3 & echo shell $$; exit 5"
    with Holder(shop, f"{name} {SHORT}", script) as holder:
        [shell] = holder.said("shell")
        wait_for("the shell's end", lambda: not is_alive(shell))
        outlast_the_shortest_ttl(shop)
        lock(shop, f"{name} --wait 0 -- true", NOT_FREE)
        holder.process.stdin.close()
        holder.ends_with(5)
    assert holders(shop, name) == []


@pytest.mark.long
def test_a_broken_lock_ends_its_command_with_76(cluster, shop, name):
    with Holder(shop, f"{name} {SHORT}", POLITE) as first:
        fence = first.fence()
        assert "reason" in cluster.cli("lock", "break", name, check=False).stderr
        assert [row["state"] for row in holders(shop, name)] == ["held"]
        cluster.cli("lock", "break", name, "--reason", "it hangs")
        assert next_fence(shop, name) > fence and "terminated" in first.printed
        first.ends_with(LOST)
        assert f"the lock {name} was lost" in first.printed
    again = cluster.cli("lock", "break", name, "--reason", "it hangs", check=False)
    assert again.returncode == 1 and "nobody holds" in again.stderr


@pytest.mark.long
def test_a_broken_lock_passes_on_only_after_the_end_of_a_stubborn_command(cluster, shop, name):
    with Holder(shop, f"{name} {SHORT}", STUBBORN_FAMILY) as first:
        with Holder(shop, name, survivors(first.said("family"))) as second:
            cluster.cli("lock", "break", name, "--reason", "it hangs")
            assert second.said("alive") == []
            second.finish()
        first.ends_with(LOST)


@pytest.mark.long
def test_a_revoked_permit_ends_the_command_with_76(cluster, shop, name):
    with locker(cluster) as leaver, Holder(leaver, f"{name} {SHORT}", POLITE) as first:
        fence = first.fence()
        with Holder(leaver, name) as waiter:
            wait_for_waiters(cluster, 1)
            cluster.output("permit_revoke", permit=leaver.permit)
            first.ends_with(LOST)
            waiter.ends_with(3)
        assert "terminated" in first.printed and "permit" in waiter.printed
    assert next_fence(shop, name) > fence


@pytest.mark.long
def test_without_a_majority_the_command_ends_with_76_and_a_waiter_goes_on(make_cluster, name):
    cluster = make_cluster(3)
    master = cluster.master()
    others = [node for node in cluster.nodes if node is not master]
    with locker(cluster) as shop, Holder(shop, f"{name} {SHORT}", POLITE) as first:
        fence = first.fence()
        with Holder(shop, name) as waiter:
            wait_for_waiters(cluster, 1)
            for node in others:
                node.kill9()
            first.ends_with(LOST)
            assert "terminated" in first.printed and "fence" not in waiter.printed
            others[0].start()
            assert waiter.fence() > fence
            waiter.finish()


@pytest.mark.long
@pytest.mark.parametrize("blow", [signal.SIGTSTP, signal.SIGSTOP, signal.SIGKILL])
def test_a_blow_to_the_process_group_leaves_nothing_at_work(shop, name, blow):
    with Holder(shop, f"{name} {SHORT}", STUBBORN_FAMILY) as first:
        *_, daemon = first.said("family")
        first.fence()
        os.killpg(first.process.pid, blow)
        with Holder(shop, name, survivors([daemon])) as second:
            assert second.said("alive") == []


def test_a_child_of_the_shell_is_none_of_the_commands(shop, name, tmp_path):
    # The reader goes on only when `tiebeam lock` has ended.
    reader = "tail --pid $$ -s 0.05 -f /dev/null; cat > part; mv part whole"
    script = f"exec {program('tiebeam')} lock {name} -- echo report > >({reader})"
    subprocess.run(["bash", "-c", script], cwd=tmp_path, env=variables(shop), timeout=PATIENCE)
    wait_for("the reader's end", (tmp_path / "whole").exists)
    assert (tmp_path / "whole").read_text() == "report\n"


@pytest.mark.long
def test_a_caller_without_the_right_holds_up_nobody(cluster, shop, name):
    request = {"name": name, "id": "0" * 16, "ttl_s": SHORTEST_TTL, "holders": 1, "ticket": 0}
    is_done = threading.Event()

    def pester(stranger):
        while not is_done.is_set():
            with pytest.raises(tiebeam.Forbidden):
                stranger.call("lease_acquire", [request])

    with Person(cluster) as stranger, ThreadPoolExecutor(4) as pool:
        calls = [pool.submit(pester, stranger) for _ in range(4)]
        try:
            for _ in range(50):
                with shop.lock(name, wait=0):
                    pass
        finally:
            is_done.set()
        assert [call.result() for call in calls] == [None] * 4
