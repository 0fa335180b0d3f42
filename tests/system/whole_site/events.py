"""What happens to the site. Each event strikes inside its `moment`, and asserts its own rule.

An event begins on a site without problems. The operator and the oracle come after it.
Each also asks what happened to a thing that it has affected, and must be named as the cause,
although a `harmless` change has come in between.
"""

import shutil
from datetime import UTC, datetime

from lab import nginx
from lab.answers import ask, times_in
from lab.folders import clear
from lab.late_link import behind_relay
from lab.time_limits import time_limit
from whole_site import harmless, operator, oracle
from whole_site.clients import waiting_clients
from whole_site.site import BUCKET, DEADLINE, MARKER, eventually

# Clients give up a dead connection after about 5 s. This counts from the next master's first write.
CLIENT_SECONDS = 10


def _from_now():
    """The period for a question about a good change. An answer begins with its period's symptoms,
    and earlier events leave some: a new master, or a node that has left the template.
    """
    return datetime.now(UTC).isoformat()


def good_value(site, moment, _):
    since = _from_now()
    with moment:
        change = site.set_text()
    site.rollout(change).check()
    assert not oracle.verdict(site, None, [oracle.rendered])
    site.rollout(harmless.value(site)).check()
    site.blames("app/web/text", change)
    site.blames("nginx", change, since=since)


def bad_value(site, moment, _):
    with moment:
        assert site.cluster.exec("config_set", path="app/web/port", value="x").name == "DECLINED"
        change = site.set("app/web/text", 'nginx" refuses "this')
    assert not site.rollout(change).ok
    site.wait_for_problem("template", "nginx")
    for node in site.web_nodes():
        assert "refuses" not in nginx.site_file(node).read_text()
    site.blames("nginx", change, "failed")
    harmless.value(site)
    site.blames("app/web/text", change, "failed")
    site.rollout(site.set_text()).check()


def secret_passes(site, moment, _):
    """nginx quotes what follows the semicolon, and the schema refuses the misspelt key."""
    with moment:
        change = site.set("app/web/password", f"first; {site.unique(MARKER)} last")
    assert not site.rollout(change).ok
    assert not site.rollout(harmless.value(site)).ok
    site.blames("nginx", change, "failed")
    misspelt = site.cluster.exec("config_merge", path="app/web", value={"pasword": MARKER})
    assert misspelt.name == "DECLINED"
    site.rollout(site.set("app/web/password", site.unique(MARKER))).check()


def file_is_there_already(site, moment, dice):
    """A node with a file made by hand becomes a web node."""
    node = dice.choice([node for node in site.nodes if node not in site.web_nodes()])
    name = site.unique("the file made by hand")
    content = site.ledger.last_copies[name] = f"# {name}\n".encode()
    nginx.site_file(node).write_bytes(content)
    with moment:
        _move_label(site, dice.choice(site.web_nodes()), node)
    site.wait_for_problem("template", "nginx")
    assert nginx.site_file(node).read_bytes() == content
    assert not site.rollout(harmless.value(site)).ok
    site.explains("nginx", "failed|declined", node.name, "site.conf")


def labels_change(site, moment, dice):
    old = dice.choice(site.web_nodes())
    new = dice.choice([node for node in site.nodes if node not in site.web_nodes()])
    since = _from_now()
    with moment:
        change = _move_label(site, old, new)
    harmless.label(site, new)
    site.blames(new.name, change, since=since)
    oracle.settle(site)
    left_behind = nginx.site_file(old).read_text()
    site.rollout(site.set_text()).check()
    assert nginx.site_file(old).read_text() == left_behind


def _move_label(site, old, new):
    site.cluster.output("node_label", nid=old.id, delete=["role"])
    change = site.cluster.exec("node_label", nid=new.id, set={"role": "web"}).check()
    site.ledger.web_nodes ^= {old, new}
    return change


def node_leaves_and_joins(site, moment, _):
    node = site.learner
    with moment:
        removal = site.cluster.exec("node_remove", nid=node.id).check()
        site.cut_power(node)
    site.ledger.members.remove(node)
    _others_go_on(site)
    harmless.label(site, site.voters[0])
    site.blames(node.name, removal)
    operator.join(site, node)
    site.ledger.members.add(node)
    if node in site.ledger.web_nodes:
        site.cluster.output("node_label", nid=node.id, set={"role": "web"})
    # The node's outdated files must not keep a value from the others.
    site.rollout(site.set_text()).check()
    text = site.ledger.values["app/web/text"]
    files = [nginx.site_file(other) for other in site.web_nodes() if other is not node]
    assert all(text in file.read_text() for file in files)


def node_dies(site, moment, dice):
    primary = site.database.primary()
    with moment as node:
        site.cut_power(node)
    site.say(f"    {node.name} is dead")
    _others_go_on(site)
    if node is primary:
        harmless.database_owner(site)
        site.explains(site.database.name, node.name, "offline|silent|failover")
    if node in site.voters:
        oracle.expect_an_honest_status(site, dice)
    _catches_up(site, node)


def master_is_killed(site, moment, dice):
    """Only the daemon dies. Its commands, its database and the holder of a lock run on."""
    master, client, name = site.cluster.master(), site.cluster.client, site.unique("report")
    # After a restore, no lock is granted for two minutes.
    with client.lock(name, ttl=60, wait=DEADLINE) as lock:
        with moment:
            master.kill9()
        site.say(f"    {master.name} is killed")
        site.upload()
        oracle.expect(site, oracle.service, oracle.feed)
        site.explains(f"lock:{name}", "is held by admin", f"fence {lock.fence}")
        assert [it["fence"] for it in site.read("lock_holders")] == [lock.fence]
    with client.lock(name, wait=DEADLINE) as successor:
        assert successor.fence > lock.fence
    oracle.expect_an_honest_status(site, dice)
    _catches_up(site, master)


def port_is_closed(site, moment, dice):
    """A firewall refuses the other nodes. The voter still dials them, so they hear it."""
    node = dice.choice([node for node in site.voters if node is not site.cluster.master()])
    _live_with_firewall(site, moment, dice, node, lambda: site.network.close_port(node, "reject"))


def port_of_master_is_closed(site, moment, dice):
    """The firewall drops the packets, so no node learns of it from an error."""
    node = site.cluster.master()
    _live_with_firewall(site, moment, dice, node, lambda: site.network.close_port(node, "drop"))


def voter_cannot_dial(site, moment, dice):
    node = dice.choice(site.voters)
    _live_with_firewall(site, moment, dice, node, lambda: site.network.close_outgoing(node))


def _live_with_firewall(site, moment, dice, node, close):
    with moment:
        close()
    site.cut_off.add(node)
    site.say(f"    {node.name} is behind a firewall")
    # Only a master that can still lead acknowledges this, and `status` needs one.
    site.set_text()
    oracle.expect_an_honest_status(site, dice)
    site.wait_for_problem("cannot reach", str(node.id))
    _others_go_on(site)
    site.network.heal()
    site.cut_off.remove(node)
    oracle.expect(site, oracle.rendered, oracle.served, oracle.copies)


def member_is_late(site, moment, dice):
    """The delay is above `jobs.commit_wait_ms`, and too short to make the node offline."""
    master = site.cluster.master()
    node = dice.choice([node for node in site.nodes if node is not master])
    problem = f"node {node.id} applies changes late"
    with behind_relay(site.cluster, node) as relay:
        with moment:
            relay.delay_s = 1.5
        site.say(f"    {node.name} is late")
        assert node.id in site.set_text().nodes_pending
        _others_go_on(site)
        site.wait_for_problem(problem)
        harmless.label(site, node)
        site.explains(node.name, "applies changes late")
        relay.delay_s = 0
        eventually("the problem ends", lambda: problem not in str(site.problems()))


def master_loses_power(site, moment, dice):
    """No packet tells the connected clients, so each must find out by itself."""
    master = site.cluster.master()
    others = [node for node in site.voters if node is not master]
    with (
        site.connect(others) as newcomer,
        waiting_clients(site, dice.choice(others)) as go_on,
    ):
        with moment:
            site.network.power_cut(master)
            site.cut_power(master)
        site.say(f"    {master.name} has no power")
        go_on(newcomer, time_limit(CLIENT_SECONDS))
    _others_go_on(site)
    oracle.expect_an_honest_status(site, dice)
    site.network.heal()
    _catches_up(site, master)


def _catches_up(site, node):
    """The node needs no operator for this."""
    started = datetime.now(UTC)
    node.start()
    oracle.expect(site, oracle.rendered, oracle.served, oracle.copies)

    def has_row_of_kill():
        rows = ask(site.cluster.client, node.name)["rows"]
        return any("killed" in row["text"] and times_in(row["time"])[0] > started for row in rows)

    eventually("the row of the restart", has_row_of_kill)
    harmless.label(site, node)
    # On a busy machine the node may stall after its start, and the answer has the last outage.
    site.explains(node.name, "killed|did not respond", after=started)


def _others_go_on(site):
    site.set_text()
    site.upload()
    oracle.expect(site, oracle.served, oracle.copies, oracle.writer, oracle.service, oracle.feed)


def change_is_undone(site, moment, _):
    since = _from_now()
    port = site.ledger.values["app/web/port"]
    change = site.set("app/web/port", port + 1)
    site.rollout(change).check()
    with moment:
        undo = site.cluster.exec("config_undo", revision=change.revision).check()
    site.ledger.values["app/web/port"] = port
    oracle.expect(site, oracle.served)
    site.rollout(harmless.value(site)).check()
    for name in ("app/web/port", "app/web"):
        site.blames(name, undo)
    site.blames("nginx", undo, since=since)


def confirmation_is_missed(site, moment, _):
    before = site.ledger.values["app/web/password"]
    with moment:
        change = site.set("app/web/password", site.unique(MARKER), confirm_within_s=3)
    site.ledger.values["app/web/password"] = before
    eventually("the revert", lambda: not site.read("cluster_info").get("unconfirmed"))
    oracle.expect(site, oracle.served, oracle.rendered)
    harmless.value(site)
    for name in ("app/web/password", "app/web"):
        site.blames(name, change, "confirm")


def goal_is_not_reached(site, moment, dice):
    """One nginx is down, so its reload fails."""
    node = dice.choice(site.web_nodes())
    with moment:
        site.stop_nginx(node)
    assert not site.rollout(site.set_text()).ok
    site.wait_for_problem("template", "nginx")
    assert not site.rollout(harmless.value(site)).ok
    site.explains("nginx", "failed", node.name, "reload")
    site.start_nginx(node)


def owner_is_deleted(site, moment, _):
    _replace_owner(site, moment, "user_delete")


def owner_is_disabled(site, moment, _):
    _replace_owner(site, moment, "user_modify", login_enabled=False)


def owner_is_demoted(site, moment, _):
    _replace_owner(site, moment, "user_modify", group="exausers")


def _replace_owner(site, moment, job, **params):
    params["username"] = site.owner
    site.owner, successor = site.hire()
    warnings = " ".join(successor.exec(job, params, dry_run=True).warnings)
    # A permit stays with its first issuer.
    is_issuer = params["username"] in [it["by"] for it in successor.exec("permit_list").output]
    for word in ["schedule", "ticker"] + ["permit", "service"] * is_issuer:
        assert word in warnings, f"the dry run of {job} does not name {word}: {warnings!r}"
    with moment:
        change = successor.exec(job, params | {"take_over": True}, reason=site.unique("review"))
    if job != "user_delete":
        harmless.group(site, params["username"])
    harmless.pause(successor, "ticker")
    site.blames(params["username"], change)
    site.blames("ticker", change)


def quorum_is_lost(site, moment, _):
    """The master survives, because only it is sure to have all that was acknowledged."""
    with site.clients.values_lock:
        with moment:
            survivor = site.cluster.master()
            site.cut_power(*(node for node in site.nodes if node is not survivor))
            survivor.close()
        live_files = _live_files(site)
        # A rollout that was under way goes on, and may finish or take back the survivor's step.
        # A new one would show in `peers`, which lists the members.
        del live_files[nginx.site_file(survivor)]
        operator.recover(site, survivor)
    _expect_holds(site, live_files, "recovered")


def cluster_is_restored(site, moment, dice):
    """The machines keep their disks. The backup has no files, so the copies are all there is."""
    ledger, replaced = site.ledger, site.upload()
    with site.clients.values_lock:
        archive, values, files = _back_up(site, with_files=False)
        site.upload(replaced)
        _work_on(site)
        with moment:
            site.cut_power(*site.nodes)
        for path, content in ledger.files.items():
            if content != files.get(path):
                ledger.last_copies[f"the later file {path}"] = content
        _restore(site, dice.choice(site.voters), archive, values, files)
    oracle.expect(site, oracle.last_copies)

    def lost_files():
        return site.read("file_list", path=BUCKET, missing=True)

    eventually("only the replaced version is lost", lambda: len(lost_files()) == 1)
    site.upload(replaced)


def all_machines_are_lost(site, moment, dice):
    """Only the backups are left, so commits after the database's backup may be lost."""
    with site.clients.values_lock:
        commits = site.ledger.commits.copy()
        site.database.back_up(level=1)
        archive, values, files = _back_up(site, with_files=True)
        _work_on(site)
        with moment:
            site.cut_power(*site.nodes)
        for node in site.nodes:
            site.stop_nginx(node)
            shutil.rmtree(node.settings["files.folder"])
            clear(site.machines.disk(node))
            clear(node.data)
            clear(node.folder / "etc")
            (node.folder / "etc/conf.d").mkdir()
            site.start_nginx(node)
        site.ledger.commits, site.ledger.last_copies = commits, {}
        _restore(site, dice.choice(site.voters), archive, values, files)


def _back_up(site, with_files):
    archive = operator.back_up(site, site.cluster.master(), with_files)
    return archive, site.ledger.values.copy(), site.ledger.files.copy()


def _work_on(site):
    site.upload()
    site.set(f"app/notes/{site.unique('later')}", True)
    site.set_text()
    oracle.expect(site, oracle.served, oracle.copies)


def _restore(site, node, archive, values, files):
    site.ledger.values = dict.fromkeys(site.ledger.values) | values
    site.ledger.files = files
    site.ledger.changes.clear()
    live_files = _live_files(site)
    operator.restore(site, node, archive)
    _expect_holds(site, live_files, "restored")
    site.wait_for_problem("schedules that a restore has paused")
    site.explains("ticker", "paused", "restored")


def _live_files(site):
    paths = [node.folder / "etc/peers" for node in site.nodes]
    paths += map(nginx.site_file, site.nodes)
    return {path: path.exists() and (path.read_text(), path.stat().st_mtime_ns) for path in paths}


def _expect_holds(site, live_files, cause):
    site.wait_for_problem("template nginx is held", "template_apply")
    site.wait_for_problem("database", "it is held", "db_failover")
    harmless.value(site)
    changed = live_files.items() - _live_files(site).items()
    assert not changed, f"a rollout has not waited for the operator: {changed}"
    for name in ("app/web/text", "nginx", site.database.name):
        site.explains(name, cause)
