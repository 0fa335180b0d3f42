//! Runs the page on disaster recovery. Between its two halves all machines are deleted, and only
//! the folder `/backup` stays.

use super::{FIRST_NODE_ID, ManualRunner, check_out, read_page};
use crate::e2e::systemd::lock_machines;
use crate::e2e::systemd::machine::Machine;
use std::path::Path;
use std::process::Command;
use tiebeam_testkit::eventually;
use tiebeam_tests::net::TestNetwork;
use tiebeam_tests::prerequisites::not_run;
use tiebeam_tests::program::run;

const PAGE: &str = "disaster-recovery.md";
const NODES: [&str; 3] = ["n11", "n12", "n13"];
/// What the page expects of a new machine, and the two passwords that its operator knows.
const INSTALL: &str = "
useradd --system postgres
install -d -o root -g tiebeam -m 0710 /var/lib/tiebeam
mkdir /srv/tiebeam /etc/shop
echo 'correct horse battery staple' > /root/passphrase
echo '*:*:shop:admin:password-of-the-shop' > /root/.pgpass
chmod 600 /root/.pgpass
";
const START: &str = "
cat >> /var/lib/tiebeam/tiebeamd.yaml <<END
raft: {election_ticks: 60}
databases: {disks: {disk1: /srv/tiebeam}}
files: {allow: [/etc/shop]}
exec: {enabled: true, plugins: [disk], users: [nobody, root]}
END
systemctl start tiebeamd
";
const FILL: &str = r#"
tiebeam exec node_wait_ready nids: '[12, 13]'
tiebeam exec st_volume_create name: pg type: data disk: disk1 size: 1 GiB nodes: '[11, 12]' \
    redundancy: 2
tiebeam exec db_create db_name: shop data_volume_name: pg nodes: '[11, 12]' num_active_nodes: 2 \
    mem_size: 64 MiB password: password-of-the-shop
install -d -o postgres /backup/depot
tiebeam exec remote_volume_add remote_volume_name: depot vol_type: file url: file:///backup/depot
tiebeam exec db_backup_add_schedule db_name: shop backup_name: nightly backup_volume_name: depot \
    level: 0 hour: $(date -u -d '12 hours' +%-H)
tiebeam exec bucket_add bucket_name: models public: false
for n in $(seq 12); do seq $n > model; tiebeam bucket put model models/v$n.bin; done
tiebeam plugin add etc/plugins/disk
tiebeam exec node_label nid: 12 set: '{role: web}'
tiebeam exec config_schema_set path: app/key schema: '{secret: true}'
tiebeam config set app/key key-of-the-shop
echo '{name: web, nodes: role=web, reads: [app/key],
  files: {/etc/shop/web.conf: {text: "{{ app.key }}"}}}' > web.yaml
tiebeam template set web.yaml --wait
"#;

fn boot(world: &mut ManualRunner) -> Result<(), String> {
    world.machines.clear();
    let store = format!("--bind={}:/backup", world.workstation.display());
    world.machines = Machine::boot_bare(&world.net, NODES.len(), &[&store])?;
    for (name, machine) in NODES.iter().zip(&world.machines) {
        check_out(machine);
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("runner/copy-postgres");
        run(Command::new(script).arg(machine.path("")), "").ok();
        world.run(name, &format!("hostname {name}{INSTALL}"));
    }
    Ok(())
}

fn form_cluster(world: &ManualRunner) {
    for (id, name) in (FIRST_NODE_ID..).zip(NODES) {
        let command = if id == FIRST_NODE_ID {
            "init --cluster prod"
        } else {
            world.run("n11", "tiebeam exec node_token | sed -n 's/^token: //p' > /backup/token");
            "join --master 10.10.10.11:20003 --token-file /backup/token"
        };
        let node = format!("--node-id {id} --name {name} --listen 10.10.10.{id}:20003");
        world.run(name, &format!("tiebeamd {command} --data /var/lib/tiebeam {node}{START}"));
    }
}

fn sql(world: &ManualRunner, statement: &str) -> String {
    let url = "$(tiebeam exec db_info db_name: shop | sed -n 's/^connect: //p')";
    world.run("n11", &format!("psql -At \"{url}&connect_timeout=60\" -c '{statement}'"))
}

#[test]
fn a_site_comes_back_from_its_backups_alone() {
    let _turn = lock_machines();
    let Some(net) = TestNetwork::new("manual", 3) else { return };
    if !Path::new("/usr/lib/postgresql").exists() || !Path::new("/usr/bin/pgbackrest").exists() {
        return not_run("manual", "it needs the packages postgresql and pgbackrest");
    }
    let mut world = ManualRunner::new(Vec::new(), net);
    if let Err(reason) = boot(&mut world) {
        return not_run("manual", &reason);
    }
    form_cluster(&world);
    world.run("n11", FILL);
    sql(&world, "create table orders as select generate_series(1, 1000) as id");
    let hashes = "cd /var/cache/tiebeam/buckets && sha256sum models/* || true";
    let files = world.run("n11", hashes);
    assert_eq!(files.lines().count(), 12);
    let page = read_page(PAGE);
    let (before, after) = page.split_once("<!-- all machines are lost -->").expect("a disaster");
    world.run_text(PAGE, before);
    // The database's store is usually newer than the cluster's backup.
    sql(&world, "insert into orders select generate_series(1001, 1500)");
    world.run(
        "n11",
        "tiebeam exec db_backup_start db_name: shop backup_volume_name: depot level: 1",
    );

    boot(&mut world).expect("new machines boot as the old ones did");
    let printed = world.run_text(PAGE, after);

    let shown = after.split("```text\n").skip(1).filter_map(|block| block.split("```").next());
    for line in shown.flat_map(str::lines) {
        assert!(printed.lines().any(|found| found == line), "the page shows {line:?}");
    }
    assert_eq!(sql(&world, "select count(*), sum(id) from orders"), "1500|1125750\n");
    assert_eq!(world.run("n12", "cat /etc/shop/web.conf"), "key-of-the-shop");
    for name in NODES {
        eventually("the node has all files", || (world.run(name, hashes) == files).then_some(()));
    }
    assert!(world.run("n11", "tiebeam exec schedule_list").contains("paused: false"));
    eventually("no problem is left", || {
        let info = world.machine("n11").exec("cluster_info", serde_json::json!({}));
        let health = &info["result_output"]["health"];
        println!("{health}");
        (health["ok"] == true).then_some(())
    });
}
