//! `settings_list`: lists the general settings.

use crate::framework::error::invalid_param;
use crate::framework::params::{Strings, params};
use crate::{Job, JobError, Run};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use tiebeam_core::config::general_settings::SETTINGS;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_proto::RpcError;

params! { struct Args<'a> {
    /// list only these sections, such as [jobs, ssl]
    sections: Strings<'a> = optional(Lines);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "settings_list",
        group: "configuration",
        summary: "List the general settings",
        description: "Returns `{section: {key: {value, default, type, allowed, description, \
            name}}}`. `name` is `section.key`, as messages spell it. Use `general_settings` to \
            change them. The settings of a single node, such as the address it listens on, are \
            in that node's settings file.",
        params: Args::PARAMS,
        examples: &["{}", r#"{"sections": ["jobs"]}"#],
        precheck: check_params,
        ..Declaration::READ
    },
    run: |run| Box::pin(settings_list(run)),
};

fn check_params(params: &Params) -> Result<(), RpcError> {
    for section in Args::read(params).sections.iter() {
        if SETTINGS.iter().all(|setting| setting.section != section) {
            let mut known: Vec<&str> = SETTINGS.iter().map(|setting| setting.section).collect();
            known.dedup();
            let error = invalid_param("sections", "there is no such section of settings");
            return Err(error.hint(format!("sections are {}", known.join(", "))));
        }
    }
    Ok(())
}

async fn settings_list(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    let state = run.state();
    let wanted = args.sections.to_vec();
    let mut listed: BTreeMap<&str, Map<String, Value>> = BTreeMap::new();
    for setting in &SETTINGS {
        if wanted.is_empty() || wanted.iter().any(|section| section == setting.section) {
            let section = listed.entry(setting.section).or_default();
            section.insert(setting.key.to_owned(), setting.to_listing_row(&state));
        }
    }
    Ok(json!(listed))
}
