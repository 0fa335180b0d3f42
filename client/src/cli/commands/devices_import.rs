//! `tiebeam devices import FILE`: the job `device_import` for a file of any encoding and size.
//!
//! A file that fits into one request is imported by one job. A larger file is parsed here and sent
//! in chunks. Every chunk has a dry run before the first is imported, so that bad input registers
//! nothing.

use super::next_step::{self, Intent};
use super::{ansible_variables, result_printer};
use crate::cli::args::file_placeholders;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::session::CliSession;
use crate::{Error, StartOptions};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use tiebeam_inventory::{ParsedDeviceInventory, hostlist};
use tiebeam_proto::limits::BODY_BYTES_MAX;

/// Size limit of an inventory file. The configuration would be full long before a file reaches it.
const FILE_BYTES_MAX: usize = 32 << 20;
/// Size limit of one chunk, encoded as a JSON string. The rest of the request is left for the other
/// parameters.
const CHUNK_BYTES_MAX: usize = BODY_BYTES_MAX / 2;

/// The options of an import.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
#[command(next_help_heading = "Options of `import`")]
pub struct DeviceImportArgs {
    /// ansible, clustershell, csv, genders, hosts, pdsh, slurm or yaml (default: detected)
    #[arg(long, value_name = "FORMAT")]
    format: Option<String>,
    /// The profile for devices that have none
    #[arg(long, value_name = "PROFILE")]
    profile: Option<String>,
    /// Groups to add to each device, separated by commas
    #[arg(long, value_name = "GROUPS", value_delimiter = ',')]
    groups: Vec<String>,
    /// Remove all other devices from the groups that the file has
    #[arg(long)]
    exact_groups: bool,
    /// The reason, which is kept in the record
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Only show what would be registered
    #[arg(long)]
    dry_run: bool,
    /// Ask for an approval, and wait for it; the exit status is 1 after a no, and 5 after TIME
    #[arg(long, value_name = "TIME", value_parser = crate::cli::args::time_parsing::parse_seconds)]
    #[arg(conflicts_with = "dry_run")]
    wait_for_approval: Option<std::time::Duration>,
}

/// Device names from all chunks, grouped by result: `added`, `changed` or `kept`.
type DeviceNamesByImportResult = BTreeMap<&'static str, BTreeSet<String>>;

impl DeviceImportArgs {
    /// Returns the file name if the arguments are `import FILE`. Returns `None` if that file does
    /// not exist and a device is named `import`, because the arguments then select devices.
    ///
    /// # Errors
    /// An option of the import is given without a file.
    pub fn detect_import_file<'a>(
        &self,
        words: &'a [String],
        session: &mut CliSession,
    ) -> Result<Option<&'a str>, CliError> {
        let has_options = *self != DeviceImportArgs::default();
        if let [import, file] = words
            && import == "import"
        {
            let is_file = has_options || file == "-" || Path::new(file).exists();
            return Ok((is_file || !is_registered_device("import", session)).then_some(file));
        }
        if has_options || words == ["import"] && !is_registered_device("import", session) {
            return Err(CliError::usage("write `tiebeam devices import FILE`, with one file"));
        }
        Ok(None)
    }

    /// Imports the file, and prints the result.
    ///
    /// # Errors
    /// The file cannot be read, or the cluster refuses it.
    pub fn run(&self, file: &str, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        if Path::new(file).is_dir() {
            let message = format!("{file} is a directory; name one file");
            return Err(CliError::Usage { message, hint: Some(ansible_variables::advice(file)) });
        }
        let bytes = file_placeholders::read_file_limited(file, FILE_BYTES_MAX, "an inventory")?;
        let text = tiebeam_inventory::decode_inventory_text(&bytes);
        let text = text.map_err(|why| CliError::usage(format!("{file}: {why}")))?;
        session.print_warnings(ansible_variables::check(file, self.format.as_deref(), &text)?);
        if json!(text).to_string().len() <= CHUNK_BYTES_MAX {
            let params = self.job_params(&text, self.format.as_deref());
            let options = (&self.start_options(false), self.wait_for_approval);
            let result = next_step::run_or_ask(session, options, |session, start| {
                Ok(session.client()?.exec("device_import", params.clone(), start)?.0)
            })?;
            let status = result_printer::print_job_result(&result, session)?;
            next_step::print(session, &result, Intent::Preview, false);
            return Ok(status);
        }
        let (inventory, groups) =
            tiebeam_inventory::parse_with_groups(self.format.as_deref(), &text).map_err(
                |error| CliError::Usage {
                    message: format!("{file}: {}", error.message),
                    hint: error.hint,
                },
            )?;
        let groups = groups_file(&inventory.devices, &groups);
        self.import_chunks(inventory, groups, session)
    }

    fn job_params(&self, text: &str, format: Option<&str>) -> Value {
        let groups = (!self.groups.is_empty()).then_some(&self.groups);
        json!({
            "text": text, "format": format, "profile": self.profile, "groups": groups,
            "exact_groups": self.exact_groups.then_some(true),
        })
    }

    fn start_options(&self, is_check: bool) -> StartOptions {
        let dry_run = self.dry_run || is_check;
        StartOptions { reason: self.reason.clone(), dry_run, ..StartOptions::default() }
    }

    fn import_chunks(
        &self,
        inventory: ParsedDeviceInventory,
        groups: Option<String>,
        session: &mut CliSession,
    ) -> Result<CliExitStatus, CliError> {
        let ParsedDeviceInventory { devices, lines, warnings, .. } = inventory;
        session.print_warnings(warnings);
        let count = devices.len();
        let mut pieces = Vec::new();
        for text in split_into_chunks(devices) {
            let mut params = self.job_params(&text, Some("yaml"));
            // A piece says nothing about the groups of the devices in other pieces.
            params["only"] = json!("all");
            pieces.push(params);
        }
        match groups {
            Some(text) if text.len() > CHUNK_BYTES_MAX && !self.exact_groups => session
                .print_warnings(vec!["the groups are too large to find former members".to_owned()]),
            Some(text) => pieces.push(self.job_params(&text, Some("clustershell"))),
            None => {}
        }
        let client = session.client()?;
        let send = |piece: &Value, is_check| {
            client.run("device_import", piece.clone(), &self.start_options(is_check)).map_err(
                |mut error| {
                    if let Error::Rpc(refusal) = &mut error {
                        refusal.message = lines.prefix_with_device_line(&refusal.message);
                    }
                    CliError::from(error)
                },
            )
        };
        for piece in &pieces {
            send(piece, true)?;
        }
        if self.dry_run {
            let summary = format!("{count} devices can be imported, in {} jobs", pieces.len());
            session.print_result(&session.screen.render_value(&json!({"summary": summary})))?;
            return Ok(CliExitStatus::Ok);
        }
        let mut results = DeviceNamesByImportResult::new();
        for piece in &pieces {
            let result =
                send(piece, false).inspect_err(|_| self.remove_added_devices(&results, session))?;
            session.print_warnings(result.result_warnings);
            add_chunk_result(&mut results, &result.result_output.unwrap_or_default());
        }
        session.print_result(&session.screen.render_value(&summarize_chunk_results(&results)))?;
        Ok(CliExitStatus::Ok)
    }

    /// Removes the devices that earlier chunks added, after a later chunk has failed. A chunk can
    /// fail despite its dry run, because it may conflict with another chunk, or all chunks together
    /// may exceed the configuration's size limit.
    fn remove_added_devices(&self, results: &DeviceNamesByImportResult, session: &mut CliSession) {
        let folded = |key| {
            results.get(key).map(|all| hostlist::compress_names(all.iter().map(String::as_str)))
        };
        if let Some(added) = folded("added") {
            let params = json!({"devices": added});
            let remove = |client: crate::blocking::Client| {
                client.run("device_remove", params, &self.start_options(false)).is_ok()
            };
            if !session.client().is_ok_and(remove) {
                session.print_note_to_stderr(&format!(
                    "these devices were added before the error: {added}"
                ));
            }
        }
        if let Some(changed) = folded("changed") {
            session.print_note_to_stderr(&format!(
                "these devices got new fields before the error: {changed}"
            ));
        }
    }
}

/// All groups in ClusterShell's format, whose ranges make them fit into one request. Returns `None`
/// if no device has a group.
fn groups_file(devices: &BTreeMap<String, Value>, groups: &BTreeSet<String>) -> Option<String> {
    let mut members = BTreeMap::from_iter(groups.iter().map(|name| (name.as_str(), Vec::new())));
    for (name, fields) in devices {
        for group in fields["groups"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            members.entry(group).or_default().push(name.as_str());
        }
    }
    let has_members = members.values().any(|names| !names.is_empty());
    let lists = members.into_iter().map(|(group, names)| (group, hostlist::compress_names(names)));
    has_members.then(|| json!({"file": Value::from_iter(lists)}).to_string())
}

fn is_registered_device(name: &str, session: &mut CliSession) -> bool {
    let params = json!({"devices": name});
    let list = |client: crate::blocking::Client| {
        client.run("device_list", params, &StartOptions::volatile()).is_ok()
    };
    session.client().is_ok_and(list)
}

/// Splits the devices into chunks, which are JSON strings that each fit into a request. Each chunk
/// also includes the PDUs that power its devices. A device may refer only to a known PDU, and the
/// dry run of one chunk does not know the PDUs in other chunks.
fn split_into_chunks(devices: BTreeMap<String, Value>) -> Vec<String> {
    let mut pieces = Vec::new();
    let mut piece = Map::new();
    let mut bytes = 0;
    for (name, fields) in &devices {
        let outlets = fields["outlets"].as_array().into_iter().flatten();
        let units = outlets.filter_map(|outlet| Some(outlet.as_str()?.split_once(':')?.0));
        for (name, fields) in
            units.filter_map(|unit| devices.get_key_value(unit)).chain([(name, fields)])
        {
            if piece.insert(name.clone(), fields.clone()).is_none() {
                bytes += name.len() + json!(fields.to_string()).to_string().len() + 8;
            }
        }
        if bytes >= CHUNK_BYTES_MAX {
            pieces.push(Value::from(std::mem::take(&mut piece)).to_string());
            bytes = 0;
        }
    }
    if !piece.is_empty() {
        pieces.push(Value::from(piece).to_string());
    }
    pieces
}

/// Adds a chunk's result to `results`. A PDU that appears in several chunks keeps its first result.
fn add_chunk_result(results: &mut DeviceNamesByImportResult, output: &Value) {
    for key in ["added", "changed", "kept"] {
        let names = hostlist::expand(output[key].as_str().unwrap_or_default()).unwrap_or_default();
        for name in names {
            // The last piece may take a device that was kept so far out of a group.
            if let Some(kept) = results.get_mut("kept").filter(|_| key == "changed") {
                kept.remove(&name);
            }
            if !results.values().any(|known| known.contains(&name)) {
                results.entry(key).or_default().insert(name);
            }
        }
    }
    results.retain(|_, names| !names.is_empty());
}

/// Formats the merged results like the output of a single `device_import` job.
fn summarize_chunk_results(results: &DeviceNamesByImportResult) -> Value {
    let counts = results.iter().map(|(key, names)| format!("{key} {}", names.len()));
    let mut output = json!({"summary": Vec::from_iter(counts).join(", ")});
    for (key, names) in results {
        output[*key] = json!(hostlist::compress_names(names.iter().map(String::as_str)));
    }
    output
}
