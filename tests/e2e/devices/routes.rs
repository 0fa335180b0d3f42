//! Tests the routes under `/api/v1`, using curl.

use super::lab::redfish::MockRedfishBmc;
use super::lab::slurm::{self, Slurm};
use super::lab::sshd::{self, Sshd};
use super::lab::{Lab, device_fields, host};
use super::{StatusRows, assert_fields, assert_mentions, set_device, trust};
use serde_json::json;
use tiebeam_testkit::eventually;
use tiebeam_tests::cluster::TestCluster;
use tiebeam_tests::program::command;
use tiebeam_tests::{Login, Reply, TestNode, run};

/// Arguments of curl for a user in `monitor`, and for one without rights.
const MONITOR: [&str; 2] = ["-u", "mona:mona-has-a-password"];
const PLAIN: [&str; 2] = ["-u", "paul:paul-has-a-password"];
/// The drain reason of `n0002`.
const REASON: &str = "<b>fan</b> &amp; <script>psu</script>";
/// Placeholder for the id of one of the monitor's jobs.
const JOB: &str = "<id>";

/// For each route: its path, a similar path that must give 404, and a substring of the response.
const ROUTES: [(&str, &str, &str); 11] = [
    ("/status?groups=r1&checks=ping,ipmi", "/status?groups=r9", r#""power":"on""#),
    ("/status/ipmi-reachable", "/status/nothing", r#""bmc":"ok""#),
    ("/status-ping?g=r1", "/status-nothing", r#""echo":"ok""#),
    ("/status/n0002", "/status/n0009", r#""slurm":"drained""#),
    ("/df", "/df?h=n0009", r#""df:/dev":"#),
    ("/df/tmp", "/df/tmp?g=r9", r#""df:/tmp":"#),
    ("/hostinfo?h=n0001", "/hostinfo?h=n0009", r#""uptime":"#),
    ("/sinfo", "/sinfo/nothing", r#""since":"20"#),
    ("/group-list", "/group-list/nothing", r#""devices":"n[0001-0002]""#),
    ("/jobs/<id>", "/jobs/11.999999", r#""status":"COMPLETE""#),
    ("/openapi.json", "/openapi.yaml", r#""openapi":"3.1"#),
];

#[track_caller]
fn curl(node: &TestNode, path: &str, arguments: &[&str]) -> Reply {
    let url = format!("{}{path}", node.url);
    let mut curl = command("curl", &["-q", "-sSig", "--noproxy", "*", "-m", "90", &url]);
    let text = run(curl.arg("--cacert").arg(&node.ca_file).args(arguments), "").ok();
    let (head, body) = text.split_once("\r\n\r\n").expect("a head");
    let status = head.split(' ').nth(1).and_then(|word| word.parse().ok()).expect("a status");
    let headers = head.lines().filter_map(|line| line.split_once(": "));
    let headers = headers.map(|(name, value)| (name.to_lowercase(), value.to_owned()));
    Reply { status, headers: headers.collect(), body: body.into() }
}

/// Sends a request with curl, prints the transcript and asserts the status.
#[track_caller]
pub fn expect_status(node: &TestNode, status: u16, path: &str, arguments: &[&str]) -> Reply {
    let reply = curl(node, path, arguments);
    let quote = |word: &&str| match word.contains(' ') {
        true => format!("'{word}' "),
        false => format!("{word} "),
    };
    let shown: String = arguments.iter().map(quote).collect();
    let body = reply.text().replace('\n', " ");
    println!("$ curl {shown}{path}\n{} {body:.200}", reply.status);
    assert_eq!(reply.status, status, "{path}: {body}");
    reply
}

/// Members, and two machines that are up, of which the second is drained.
struct RoutesFixture {
    cluster: TestCluster,
    master: usize,
    job: String,
    bmcs: [MockRedfishBmc; 2],
    slurm: Slurm,
    _sshds: [Sshd; 2],
    /// Declared last, so that it is dropped after the other fields.
    lab: Lab,
}

impl RoutesFixture {
    #[track_caller]
    fn start(members: usize) -> Option<RoutesFixture> {
        let lab = Lab::open(&[sshd::PROBE, slurm::PROBE, &["curl", "-V"], &["w3m", "-version"]])?;
        let slurm = Slurm::start(&lab, 2, &["n0001", "n0002"]);
        slurm.update("n0002", "drain", REASON);
        let bmcs = [1, 2].map(|machine| MockRedfishBmc::start(&lab, machine));
        let _sshds = [1, 2].map(|machine| Sshd::start(&lab, host(machine)));
        let cluster = lab.start_cluster(members);
        let master = cluster.master();
        let node = &cluster.nodes[master];
        node.create_user("paul", 1002, "exausers");
        let result =
            node.exec_as(&node.create_user("mona", 1001, "monitor"), "device_list", json!({}));
        let job = result["result_jobid"].as_str().expect("an id").to_owned();
        sshd::store_key(&lab, node, sshd::KEY);
        set_device(node, "n0001", device_fields(1, "redfish"));
        set_device(node, "n0002", device_fields(2, "redfish"));
        let fields = json!({"ssh": sshd::login(), "scheduler": "slurm", "groups": ["r1"],
                            "checks": ["df:/dev"]});
        set_device(node, "all", fields);
        trust(node, "all");
        Some(RoutesFixture { cluster, master, job, bmcs, slurm, _sshds, lab })
    }

    /// Returns the node that curl calls, which is a follower if there is one.
    fn target_node(&self) -> &TestNode {
        &self.cluster.nodes[(self.master + 1) % self.cluster.nodes.len()]
    }

    /// Requests a path under `/api/v1` and asserts the status.
    #[track_caller]
    fn expect_status(&self, status: u16, path: &str, arguments: &[&str]) -> Reply {
        expect_status(
            self.target_node(),
            status,
            &format!("/api/v1{}", path.replace(JOB, &self.job)),
            arguments,
        )
    }

    /// Like `expect_status`, logged in as the monitor.
    #[track_caller]
    fn expect_as_monitor(&self, status: u16, path: &str, arguments: &[&str]) -> Reply {
        self.expect_status(status, path, &[&MONITOR, arguments].concat())
    }

    /// Sends one valid and six invalid requests to a route while there is a master. Returns the
    /// statuses.
    fn statuses(&self, (path, unknown, part): (&str, &str, &str)) -> [u16; 7] {
        let good = self.expect_as_monitor(200, path, &[]);
        assert_mentions(&good.json(), part);
        let wrong = self.expect_as_monitor(400, path, &["-G", "-d", "colour=red"]);
        assert_fields(&wrong.json()["error"]["data"], json!({"field": "colour"}));
        let without_right = match path {
            // Another user's job appears not to exist.
            "/jobs/<id>" => 404,
            "/openapi.json" => 200,
            _ => 403,
        };
        let anonymous = self.expect_status(401, path, &[]);
        let plain = self.expect_status(without_right, path, &PLAIN);
        let foreign = self.expect_as_monitor(403, path, &["-H", "Origin: https://other.invalid"]);
        let missing = self.expect_as_monitor(404, unknown, &[]);
        let put = self.expect_as_monitor(405, path, &["-X", "PUT"]);
        let more = if path == "/jobs/<id>" { "DELETE, " } else { "" };
        assert_eq!(put.header("allow"), Some(format!("GET, HEAD, {more}OPTIONS").as_str()));
        [good, wrong, anonymous, plain, foreign, missing, put].map(|reply| reply.status)
    }
}

#[test]
fn every_route_answers_with_every_status_on_a_follower() {
    let Some(mut site) = RoutesFixture::start(2) else { return };
    let statuses = ROUTES.map(|route| site.statuses(route));
    site.expect_as_monitor(200, "/status", &["--head"]);
    site.expect_as_monitor(200, "/status", &["-X", "OPTIONS"]);
    site.slurm.freeze();
    site.expect_as_monitor(502, "/sinfo?max_age_s=0", &[]);

    site.cluster.nodes[site.master].kill9();
    let is_alone = || site.target_node().get(&Login::None, "/master").status == 503;
    eventually("the follower misses its master", || is_alone().then_some(()));
    // Send the requests in parallel, because each waits some seconds for an election.
    let ask =
        |path| site.expect_as_monitor(if path == "/openapi.json" { 200 } else { 503 }, path, &[]);
    let alone = std::thread::scope(|scope| {
        let asking = ROUTES.map(|(path, ..)| scope.spawn(move || ask(path)));
        asking.map(|one| one.join().expect("the status is right"))
    });
    let mut matrix = format!("{:35}", "");
    for title in ["good", "wrong", "no login", "no right", "origin", "unknown", "PUT", "no master"]
    {
        matrix += &format!("{title:>10}");
    }
    for (((path, ..), statuses), alone) in ROUTES.into_iter().zip(statuses).zip(alone) {
        matrix += &format!("\n{path:35}");
        matrix.extend(statuses.iter().chain([&alone.status]).map(|status| format!("{status:>10}")));
    }
    println!("{matrix}");
}

#[test]
fn status_table_is_served_as_json_text_and_html() {
    let Some(site) = RoutesFixture::start(1) else { return };
    let rows = |path: &str| StatusRows::from_list(&site.expect_as_monitor(200, path, &[]).json());
    assert_eq!(rows("/status").devices(), ["n0002", "n0001"], "the worst comes first");
    assert_eq!(rows("/status?sort=device").devices(), ["n0001", "n0002"]);
    assert_eq!(rows("/status?sort=-slurm").devices(), ["n0001", "n0002"]);
    assert_eq!(rows("/sinfo").devices(), ["n0002"]);
    assert!(rows("/status/df_tmp").row("n0001")["df:/tmp"].is_number());

    let shows_the_row = |text: &str| {
        println!("{text}");
        let words: Vec<&str> = text.split_whitespace().collect();
        assert_mentions(&words.join(" "), "n0002 up on ok");
        assert_mentions(&words.join(" "), &format!("drained {REASON} n0001 up on ok"));
    };
    shows_the_row(&site.expect_as_monitor(200, "/status?format=text", &[]).text());
    shows_the_row(&site.expect_as_monitor(200, "/status", &["-H", "Accept: text/plain"]).text());

    // The headers that a browser sends when it follows a cross-site link.
    let link = [
        ["-H", "Accept: text/html,application/xhtml+xml,*/*;q=0.8"],
        ["-H", "Sec-Fetch-Site: cross-site"],
        ["-H", "Sec-Fetch-Mode: navigate"],
        ["-H", "Sec-Fetch-Dest: document"],
    ];
    let challenge = site.expect_status(401, "/status", link.as_flattened());
    assert_mentions(&challenge.header("www-authenticate").expect("a challenge"), "Basic realm=");
    let page = site.expect_as_monitor(200, "/status", link.as_flattened());
    assert_mentions(&page.header("content-type").expect("a type"), "text/html");
    assert!(!page.text().contains("<script"), "{}", page.text());
    let mut w3m = command("w3m", &["-dump", "-T", "text/html", "-cols", "200"]);
    shows_the_row(&run(w3m.env("HOME", &site.lab.folder), &page.text()).ok());
}

/// Runs a recorded job and returns its number and the configuration's revision.
fn job_and_revision(node: &TestNode) -> (u64, u64) {
    let result = node.exec("cluster_info", json!({}));
    let number = result["result_jobid"].as_str().and_then(|id| id.split_once('.')?.1.parse().ok());
    number.zip(result["result_output"]["revision"].as_u64()).expect("two numbers")
}

#[test]
fn a_get_changes_nothing() {
    let Some(site) = RoutesFixture::start(1) else { return };
    let master = &site.cluster.nodes[site.master];
    let not_pinned = MockRedfishBmc::start(&site.lab, 3);
    set_device(master, "n0003", device_fields(3, "redfish"));
    let (job, revision) = job_and_revision(master);
    site.bmcs.iter().for_each(|bmc| bmc.state().requests.clear());

    for path in ROUTES.map(|(path, ..)| path).into_iter().chain(["/status"]) {
        site.expect_as_monitor(200, path, &[]);
    }
    let admin = ["-u", &format!("admin:{}", master.password)];
    for (status, path) in [(200, "/status"), (400, "/status/power?to=off"), (404, "/device_power")]
    {
        site.expect_status(status, path, &admin);
    }

    assert_eq!(job_and_revision(master), (job + 1, revision));
    assert!(not_pinned.state().passwords.is_empty());
    for bmc in &site.bmcs {
        let requests = bmc.state().requests.clone();
        assert!(!requests.is_empty() && requests.iter().all(|(method, _)| method == "GET"));
    }
}
