//! Access matrix: every method × principal × protocol form, and every job × user, both on the
//! master and forwarded by a follower.
//!
//! Each method and job has a row, and a missing one fails the test. The rows are not derived from
//! the daemon's declarations, so that an accidentally widened permission is caught.

mod api_tokens;
mod costly;
mod job_rows;
mod owners;
mod teams;
mod workloads;

use super::principals::{AccessLevel, PrincipalFixture, TestPrincipal, job_exec_params};
use super::protocols::{FORMS, Outcome, ProtocolForm, RpcTestSession};
use job_rows::JOBS;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fmt::Write;
use std::sync::atomic::{AtomicU32, Ordering};
use tiebeam_tests::{Login, Options, TestNode};

/// The access rule of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MethodAccess {
    /// Needs no login if the call is the only one in its request.
    Everybody,
    /// Any authenticated user.
    LoggedIn,
    /// Users who may see a job of `admin`.
    SeesJob,
    /// Users who may cancel a job of `admin`.
    CancelsJob,
    /// Administrators. Others would need a permit.
    Administrators,
}

/// The result of a call's access check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AccessResult {
    /// The method ran: a result, or an error about its arguments.
    Ran,
    /// 401.
    NoLogin,
    /// HTTP 403: the caller is not admitted at all.
    Stranger,
    /// -32003.
    Forbidden,
    /// -32004.
    Hidden,
}

impl AccessResult {
    const fn letter(self) -> char {
        match self {
            AccessResult::Ran => '+',
            AccessResult::NoLogin => '-',
            AccessResult::Stranger => 'x',
            AccessResult::Forbidden => 'f',
            AccessResult::Hidden => 'h',
        }
    }

    fn from_outcome(outcome: &Outcome) -> AccessResult {
        match outcome.code() {
            401 | -32008 => AccessResult::NoLogin,
            403 => AccessResult::Stranger,
            -32003 => AccessResult::Forbidden,
            -32004 => AccessResult::Hidden,
            // Every other error but "internal" comes from a method that ran.
            code if code <= 0 && code != -32603 && code != -32601 => AccessResult::Ran,
            _ => panic!("{outcome:?}"),
        }
    }
}

/// A method, its access rule, and a function that builds harmless arguments from the id of a job of
/// `admin`.
type MethodRow = (&'static str, MethodAccess, fn(&str) -> Value);

/// A session's id belongs to the first user who gives it, so no two calls may share one.
fn unused_lock() -> Value {
    static CALLS: AtomicU32 = AtomicU32::new(0);
    let id = format!("{:016}", CALLS.fetch_add(1, Ordering::Relaxed));
    json!([{"name": format!("report-{id}"), "id": id, "ttl_s": 10, "holders": 1}])
}

const METHODS: [MethodRow; 37] = [
    ("console_code", MethodAccess::LoggedIn, |_| json!([])),
    ("console_value", MethodAccess::LoggedIn, |_| json!(["80"])),
    ("events", MethodAccess::LoggedIn, |_| json!(["s0", 0])),
    ("history_export", MethodAccess::LoggedIn, |_| json!([{"last": 1}])),
    ("job_cancel", MethodAccess::CancelsJob, |job| json!([job])),
    ("job_desc", MethodAccess::LoggedIn, |_| json!(["node_list"])),
    ("job_exec", MethodAccess::LoggedIn, |_| json!(["node_list"])),
    ("job_file", MethodAccess::SeesJob, |job| json!([job])),
    ("job_finished", MethodAccess::SeesJob, |job| json!([job])),
    ("job_help", MethodAccess::LoggedIn, |_| json!(["node_list"])),
    ("job_history", MethodAccess::LoggedIn, |_| json!([{"limit": 1}])),
    ("job_info", MethodAccess::SeesJob, |job| json!([job])),
    ("job_list", MethodAccess::LoggedIn, |_| json!([])),
    ("job_output", MethodAccess::SeesJob, |job| json!([job, "run"])),
    ("job_result", MethodAccess::SeesJob, |job| json!([job])),
    ("job_start", MethodAccess::LoggedIn, |_| json!(["node_list"])),
    ("job_wait", MethodAccess::SeesJob, |job| json!([job, 0])),
    ("lease_acquire", MethodAccess::Administrators, |_| unused_lock()),
    ("lease_release", MethodAccess::LoggedIn, |_| json!(["none"])),
    ("lease_renew", MethodAccess::LoggedIn, |_| json!(["none"])),
    ("oidc_begin", MethodAccess::Everybody, |_| json!([])),
    ("oidc_finish", MethodAccess::Everybody, |_| json!([])),
    ("rpc.discover", MethodAccess::LoggedIn, |_| json!([])),
    ("subscribe", MethodAccess::LoggedIn, |_| json!([{}])),
    ("system.getCapabilities", MethodAccess::LoggedIn, |_| json!([])),
    ("system.listMethods", MethodAccess::LoggedIn, |_| json!([])),
    ("system.methodHelp", MethodAccess::LoggedIn, |_| json!(["job_list"])),
    ("system.methodSignature", MethodAccess::LoggedIn, |_| json!(["job_list"])),
    ("system.multicall", MethodAccess::LoggedIn, |_| json!([[]])),
    ("totp_begin", MethodAccess::Everybody, |_| json!([])),
    ("unsubscribe", MethodAccess::LoggedIn, |_| json!(["s0"])),
    ("user_init", MethodAccess::Everybody, |_| json!([])),
    ("user_login", MethodAccess::Everybody, |_| json!([])),
    ("user_logout", MethodAccess::LoggedIn, |_| json!(["no token"])),
    ("user_state", MethodAccess::LoggedIn, |_| json!([])),
    ("user_verify", MethodAccess::LoggedIn, |_| json!([])),
    ("values", MethodAccess::Administrators, |_| json!([{"paths": ["app"]}])),
];

/// The access rule of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JobAccess {
    Everybody,
    Administrators,
    /// Administrators and the group `monitor`.
    OrMonitors,
    /// Administrators and these groups.
    OrGroups(&'static [&'static str]),
    /// Administrators, and the user named by this parameter.
    OrSelf(&'static str),
}

const JOBS_ON_A_PLAN: [&str; 3] = ["approval_grant", "approval_reject", "approval_request"];

/// These jobs are refused for API tokens. A real run would end the logins that the matrix uses.
const ROTATIONS: [&str; 2] = ["cert_rotate", "cluster_key_rotate"];

/// The jobs with the parameter `release`, each with a value for it. Only an administrator without
/// an API token may give it.
const RELEASES: [(&str, &str); 4] = [
    ("user_ldap_set", "source:ldap"),
    ("user_ldap_set", "source:oidc"),
    ("user_oidc_set", "source:ldap"),
    ("user_oidc_set", "source:oidc"),
];

fn expected_access(rule: MethodAccess, rank: AccessLevel, form: ProtocolForm) -> AccessResult {
    let needs_login = rule != MethodAccess::Everybody
        || matches!(form, ProtocolForm::Batch | ProtocolForm::Multicall | ProtocolForm::WebSocket);
    match (rank, rule) {
        (AccessLevel::Stranger, _) => AccessResult::Stranger,
        (AccessLevel::NoLogin, _) if !needs_login => AccessResult::Ran,
        (AccessLevel::NoLogin | AccessLevel::BadLogin, _) => AccessResult::NoLogin,
        (rank, MethodAccess::SeesJob | MethodAccess::CancelsJob) if !rank.can_see_all_jobs() => {
            AccessResult::Hidden
        }
        (rank, MethodAccess::CancelsJob | MethodAccess::Administrators) if !rank.is_admin() => {
            AccessResult::Forbidden
        }
        _ => AccessResult::Ran,
    }
}

#[test]
fn every_method_and_every_job_has_a_row() {
    let rows: BTreeSet<&str> = METHODS.iter().map(|(name, _, _)| *name).collect();
    let methods = tiebeamd::service::rpc_methods::METHODS.iter().map(|method| method.name);
    let there: BTreeSet<&str> =
        methods.chain(tiebeamd_front::rpc::dispatch::BUILTIN_METHODS).collect();
    assert_eq!(rows, there, "methods");

    let rows: Vec<&str> = JOBS.iter().map(|(name, _)| *name).collect();
    let there: Vec<&str> = tiebeam_jobs::JOBS.iter().map(|job| job.declaration.name).collect();
    assert_eq!(rows, there, "jobs");
    for ((name, who), job) in JOBS.iter().zip(tiebeam_jobs::JOBS) {
        let declared = &job.declaration;
        // These jobs check `username` themselves, because it defaults to the caller.
        if ["token_create", "token_revoke"].contains(name) {
            continue;
        }
        assert_eq!(declared.everyone, *who == JobAccess::Everybody, "{name}");
        let own = match who {
            JobAccess::OrSelf(parameter) => Some(*parameter),
            _ => None,
        };
        assert_eq!(declared.self_param, own, "{name}");
        if !declared.everyone {
            assert_eq!(declared.users, ["root"], "{name}");
            let more: &[&str] = match who {
                JobAccess::OrMonitors => &["monitor"],
                JobAccess::OrGroups(groups) => groups,
                _ => &[],
            };
            assert_eq!(declared.groups, [&["root", "exaadm"], more].concat(), "{name}");
        }
    }
}

/// Description of a call whose access result was not the expected one.
type AccessMismatch = String;

/// Calls every method as one principal. Returns one letter per method and form, and the mismatches.
fn methods_column(person: &TestPrincipal, admins_job: &str) -> (Vec<String>, Vec<AccessMismatch>) {
    let mut lines = person.session();
    let mut letters = Vec::new();
    let mut wrong = Vec::new();
    for (method, rule, params) in METHODS {
        let mut cell = String::new();
        for form in FORMS {
            if person.rotates_source() {
                lines = person.session();
            }
            let outcome = lines.call(form, method, &params(admins_job));
            let met = AccessResult::from_outcome(&outcome);
            let must = expected_access(rule, person.rank, form);
            cell.push(met.letter());
            if met != must {
                let title = person.title;
                wrong.push(format!("{title} {form:?} {method}: {must:?}, but {outcome:?}"));
            }
        }
        letters.push(cell);
    }
    (letters, wrong)
}

fn assert_method_access(crowd: &PrincipalFixture) {
    let started = crowd.node.call(&crowd.node.admin(), "job_start", json!(["node_list"]));
    let admins_job = started.expect("a job").as_str().expect("its id").to_owned();
    let columns: Vec<(Vec<String>, Vec<AccessMismatch>)> = std::thread::scope(|scope| {
        let running: Vec<_> = crowd
            .people
            .iter()
            .map(|person| scope.spawn(|| methods_column(person, &admins_job)))
            .collect();
        running.into_iter().map(|one| one.join().expect("a column")).collect()
    });
    print_table(&crowd.people, &columns);
    let wrong: Vec<AccessMismatch> = columns.into_iter().flat_map(|(_, wrong)| wrong).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let listed = crowd.node.call(&crowd.node.admin(), "system.listMethods", json!([]));
    assert_eq!(listed, Ok(json!(METHODS.map(|(name, _, _)| name)[..])));
    workloads::assert_access(crowd, &admins_job);
}

fn print_table(people: &[TestPrincipal], columns: &[(Vec<String>, Vec<AccessMismatch>)]) {
    let mut text = format!("one letter per form, in the order of {FORMS:?}\n");
    text.push_str("+ ran, - 401, x 403, f forbidden, h hidden\n");
    let titles: String = people.iter().map(|person| format!(" {:>11}", person.title)).collect();
    let _ = writeln!(text, "{:24}{titles}", "");
    for (at, (method, _, _)) in METHODS.iter().enumerate() {
        let cells: String =
            columns.iter().map(|(letters, _)| format!(" {:>11}", letters[at])).collect();
        let _ = writeln!(text, "{method:24}{cells}");
    }
    println!("{text}");
}

/// Returns the parameters of a job's first example, with `user` as the target if it takes one.
fn example_params(name: &str, who: JobAccess, user: &str) -> Value {
    let job = tiebeam_jobs::find_job(name).expect("it is registered");
    let mut params = job.declaration.example_values().first().cloned().expect("an example");
    if let JobAccess::OrSelf(parameter) = who {
        params[parameter] = json!(user);
    }
    // A schedule also needs the right to run its job.
    if name == "schedule_add" {
        params["job"] = json!("cluster_info");
        params["params"] = json!({});
    }
    // The example's id may be one of this test's dry runs.
    if JOBS_ON_A_PLAN.contains(&name) {
        params["plan"] = json!("11.999999");
    }
    params
}

fn can_run(who: JobAccess, person: &TestPrincipal, about_self: bool) -> bool {
    let rank = person.rank;
    match who {
        JobAccess::Everybody => true,
        JobAccess::Administrators => rank.is_admin(),
        JobAccess::OrMonitors => rank.is_admin() || rank == AccessLevel::Monitor,
        JobAccess::OrGroups(groups) => {
            rank.is_admin()
                || person.user.strip_prefix("u_").is_some_and(|group| groups.contains(&group))
        }
        JobAccess::OrSelf(_) => rank.is_admin() || about_self,
    }
}

/// Uses a dry run where possible. Act jobs find nothing that they are allowed to start here.
fn kwargs(name: &str, params: &Value) -> Value {
    let acts =
        tiebeam_jobs::find_job(name).expect("a job").declaration.kind == tiebeam_proto::Kind::Act;
    match acts && !ROTATIONS.contains(&name) {
        true => json!({"params": params, "wait_s": 0, "deadline_s": 5}),
        false => json!({"params": params, "wait_s": 0, "dry_run": true, "deadline_s": 5}),
    }
}

/// Runs every job as one principal, by `job_exec` and by `/rest`. Each call yields a letter.
fn jobs_column(person: &TestPrincipal) -> (Vec<String>, Vec<AccessMismatch>) {
    let mut letters = Vec::new();
    let mut wrong = Vec::new();
    let mut lines = person.session();
    for (name, who) in JOBS {
        let mut cell = String::new();
        for about_self in [true, false] {
            let about = if about_self { person.user } else { "u_other" };
            let kwargs = kwargs(name, &example_params(name, who, about));
            let must = if JOBS_ON_A_PLAN.contains(&name) {
                AccessResult::Hidden
            } else if can_run(who, person, about_self) {
                AccessResult::Ran
            } else {
                AccessResult::Forbidden
            };
            let calls = [
                lines.call(
                    ProtocolForm::Single,
                    "job_exec",
                    &job_exec_params(name, kwargs.clone()),
                ),
                lines.call(ProtocolForm::RestEnveloped, name, &kwargs),
            ];
            for outcome in calls {
                let met = AccessResult::from_outcome(&outcome);
                cell.push(met.letter());
                if met != must {
                    let title = person.title;
                    wrong.push(format!("{title} {name} of {about}: {must:?}, but {outcome:?}"));
                }
            }
        }
        letters.push(cell);
    }
    (letters, wrong)
}

fn assert_job_access(crowd: &PrincipalFixture) {
    let people: Vec<&TestPrincipal> =
        crowd.people.iter().filter(|person| person.rank.is_authenticated()).collect();
    let columns: Vec<(Vec<String>, Vec<AccessMismatch>)> = std::thread::scope(|scope| {
        let running: Vec<_> =
            people.iter().map(|person| scope.spawn(|| jobs_column(person))).collect();
        running.into_iter().map(|one| one.join().expect("a column")).collect()
    });
    let titles: String = people.iter().map(|person| format!(" {:>11}", person.title)).collect();
    println!("two about the caller, two about another: job_exec, /rest\n{:24}{titles}", "");
    for (at, (name, _)) in JOBS.iter().enumerate() {
        let cells: String =
            columns.iter().map(|(letters, _)| format!(" {:>11}", letters[at])).collect();
        println!("{name:24}{cells}");
    }
    let wrong: Vec<AccessMismatch> = columns.into_iter().flat_map(|(_, wrong)| wrong).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    for person in &people {
        assert_release_access(person.title, person.session(), person.rank.is_admin());
    }
    api_tokens::assert_refusals(crowd);
    // No caller may start the daemon's internal jobs.
    for method in ["job_start", "job_exec"] {
        for job in ["user_init", "user_sync", "user_totp_enrol"] {
            let error = crowd.node.call(&crowd.node.admin(), method, json!([job]));
            assert_eq!(error.expect_err("no job")["code"], -32001);
        }
        // The names of this family are reserved, which has an error of its own.
        let error = crowd.node.call(&crowd.node.admin(), method, json!(["firmware_image_add"]));
        assert_eq!(error.expect_err("no job")["data"]["field"], "name");
    }
}

fn assert_release_access(title: &str, mut session: RpcTestSession<'_>, is_allowed: bool) {
    let must = if is_allowed { AccessResult::Ran } else { AccessResult::Forbidden };
    for (name, users) in RELEASES {
        let job = tiebeam_jobs::find_job(name).expect("it is registered");
        assert!(job.declaration.find_param("release").is_some(), "{name}");
        let mut params = example_params(name, JobAccess::Administrators, "");
        params["release"] = json!([users]);
        let call = job_exec_params(name, kwargs(name, &params));
        let outcome = session.call(ProtocolForm::Single, "job_exec", &call);
        let met = AccessResult::from_outcome(&outcome);
        assert_eq!(met, must, "{title} {name} of {users}: {outcome:?}");
    }
}
