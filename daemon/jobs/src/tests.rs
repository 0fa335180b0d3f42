//! Job tests. Each runs admission, planning and apply against its own `State`, with a scripted
//! environment. This file checks the properties that all jobs share, and the submodules test
//! individual jobs.

mod answers;
mod archive;
mod cluster;
mod commands;
mod config;
mod devices;
mod environment;
mod freezes;
mod members;
mod number_types;
mod permit_undo;
mod promotions;
mod refusals;
mod rollback;
mod schema_refusals;
mod secret_marks;
mod templates;
mod undo;
mod users;
mod values_property;

use crate::{JOBS, Job, NODE_JOIN, USER_INIT};
use cluster::{Cluster, command_record};
use serde_json::{Map, Value, json};
use tiebeam_core::job::call_validation::check_params;
use tiebeam_core::job::declaration::{Declaration, ExecutionMode, ParamType, Redaction};
use tiebeam_proto::{Kind, Outcome, RpcError};

fn all_jobs() -> Vec<&'static Job> {
    JOBS.iter().copied().chain([&USER_INIT, &NODE_JOIN]).collect()
}

fn examples(job: &Job) -> Vec<Map<String, Value>> {
    let examples = job.declaration.example_values().into_iter();
    examples.map(|example| example.as_object().expect("an example is an object").clone()).collect()
}

fn expect_param_error(declaration: &Declaration, given: &Map<String, Value>) -> RpcError {
    match check_params(declaration, given) {
        Err(error) => error,
        Ok(_) => panic!("{} takes {given:?}", declaration.name),
    }
}

#[test]
fn jobs_are_sorted_by_name() {
    assert!(JOBS.windows(2).all(|pair| pair[0].declaration.name < pair[1].declaration.name));
    assert!(crate::find_job("user_init").is_none(), "user_init is no job of the catalogue");
}

#[test]
fn every_declaration_is_complete() {
    for job in all_jobs() {
        let d = &job.declaration;
        assert!(!d.examples.is_empty(), "{} has no example", d.name);
        assert_eq!(d.example_values().len(), d.examples.len(), "{}: no JSON", d.name);
        for text in [d.group, d.summary, d.description] {
            assert!(!text.is_empty(), "{}: something is not said", d.name);
        }
        assert!(!d.summary.ends_with('.'), "{}: the summary is no sentence", d.name);
        for param in d.params {
            let named = format!("{}.{}", d.name, param.name);
            assert!(!param.about.is_empty(), "{named} is not explained");
            let known = param.substitutes.iter().all(|other| d.find_param(other).is_some());
            assert!(known, "{named}: a substitute is no parameter");
            let sensitive_names = ["password", "secret", "key", "stdin", "env", "params"];
            // The parameters of PostgreSQL are part of the configuration.
            let is_for_postgres = d.group == "database" && param.name == "params";
            // `schedule_add` conceals its `params` if the scheduled job has a secret among them.
            let is_exempt = is_for_postgres || d.name == "schedule_add";
            let is_sensitive = sensitive_names.contains(&param.name) && !is_exempt;
            assert!(
                !is_sensitive || param.secrecy != Redaction::Open,
                "{named} would be in the record"
            );
        }
        assert!(
            d.kind != Kind::Act || d.execution == ExecutionMode::Long,
            "{}: acts in one entry",
            d.name
        );
        for example in examples(job) {
            let checked = check_params(d, &example);
            checked.unwrap_or_else(|error| panic!("{}: {error}", d.name));
        }
    }
}

#[test]
fn parameter_errors_name_the_field_and_never_echo_the_value() {
    for job in all_jobs() {
        let d = &job.declaration;
        for example in examples(job) {
            let mut more = example.clone();
            more.insert("nonsense".to_owned(), json!("canary"));
            assert_eq!(
                expect_param_error(d, &more).field.as_deref(),
                Some("nonsense"),
                "{}",
                d.name
            );
            for param in d.params.iter().filter(|param| param.mandatory) {
                let mut less = example.clone();
                less.remove(param.name);
                param.substitutes.iter().for_each(|other| drop(less.remove(*other)));
                assert_eq!(
                    expect_param_error(d, &less).field.as_deref(),
                    Some(param.name),
                    "{}",
                    d.name
                );
            }
            for param in d.params {
                for other in param.substitutes {
                    let mut both = example.clone();
                    both.insert(param.name.to_owned(), json!("alice"));
                    let is_name = d.find_param(other).is_some_and(|it| it.kind == ParamType::Name);
                    both.insert((*other).to_owned(), json!(if is_name { "shop" } else { "1001" }));
                    assert_eq!(expect_param_error(d, &both).field.as_deref(), Some(param.name));
                }
                if matches!(param.kind, ParamType::Dict | ParamType::Object) {
                    continue;
                }
                let mut wrong = example.clone();
                param.substitutes.iter().for_each(|other| drop(wrong.remove(*other)));
                wrong.insert(param.name.to_owned(), json!({"name": ["canary"]}));
                let error = expect_param_error(d, &wrong);
                assert_eq!(error.field.as_deref(), Some(param.name), "{}", d.name);
                assert!(!format!("{error:?}").contains("canary"), "{}: {error:?}", d.name);
            }
        }
    }
}

#[test]
fn a_substitute_parameter_is_accepted() {
    let mut cluster = Cluster::with_sample_data();
    let by_name = cluster.exec("root", "user_info", json!({"username": "alice"}));
    let by_id = cluster.exec("root", "user_info", json!({"userid": "1001"}));
    assert_eq!(by_name.output, by_id.output);
    let by_id = cluster.exec("root", "group_info", json!({"groupid": 2001}));
    assert_eq!(by_id.output["name"], "operators");
}

/// Two runs of a job on the same inputs request the same commands and produce the same plan. A dry
/// run changes nothing, and a read job never writes.
#[test]
fn every_job_is_deterministic() {
    for job in all_jobs() {
        for example in examples(job) {
            let cluster = Cluster::with_sample_data();
            let name = job.declaration.name;
            let example = Value::Object(example);
            let user = if name == "user_init" { "alice" } else { "root" };
            let first = cluster.plan(user, job, example.clone(), false);
            let asked = cluster.environment.take_requests();
            let second = cluster.plan(user, job, example.clone(), false);
            assert_eq!(
                cluster.environment.take_requests(),
                asked,
                "{name} asks for other commands"
            );
            assert_eq!(second, first, "{name}");
            let bad = first.outcome != Outcome::Ok;
            assert_eq!(first.error.is_some(), bad, "{name} says nothing of its end");
            assert!(job.declaration.kind != Kind::Read || first.writes.is_empty(), "{name} writes");
            if job.declaration.execution == ExecutionMode::Once {
                assert!(asked.is_empty(), "{name} runs commands on the one-entry path");
                let dry = cluster.plan(user, job, example, true);
                assert!(dry.writes.is_empty() && dry.derived.is_empty(), "{name}");
                assert_eq!(dry.dry_run.is_some(), !bad, "{name}");
            }
        }
    }
}

/// A failed or indeterminate command determines the job's outcome and appears in its error message.
#[test]
fn no_job_succeeds_if_one_of_its_commands_does_not() {
    let mut cases = 0;
    for job in JOBS.iter().filter(|job| job.declaration.execution == ExecutionMode::Long) {
        for example in examples(job).into_iter().map(Value::Object) {
            let name = job.declaration.name;
            let cluster = Cluster::with_sample_data();
            let baseline = cluster.plan("root", job, example.clone(), false);
            for request in cluster.environment.take_requests() {
                for (result, outcome) in [
                    ("failed", Outcome::Failed),
                    ("timeout", Outcome::Failed),
                    ("refused", Outcome::Failed),
                    ("cancelled", Outcome::Cancelled),
                    ("indeterminate", Outcome::Indeterminate),
                ] {
                    let cluster = Cluster::with_sample_data();
                    let ended = command_record(&request.key, request.node, result, "");
                    cluster.environment.script(&request.key, Ok(ended));
                    let plan = cluster.plan("root", job, example.clone(), false);
                    assert_eq!(plan.outcome, outcome, "{name} when {} is {result}", request.key);
                    let text = plan.error.unwrap_or_default();
                    assert!(text.contains(&format!("node {}", request.node)), "{name}: {text}");
                    let output = plan.output.unwrap();
                    let all = baseline.output.clone().unwrap();
                    let nodes = |output: &Value| output.as_object().map(|map| map.len());
                    assert_eq!(nodes(&output), nodes(&all), "{name} loses the other nodes");
                    cases += 1;
                }
            }
        }
    }
    assert!(cases >= 60, "only {cases} commands were tried");
}
