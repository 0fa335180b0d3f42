//! `tiebeam plugin run`: starts a temporary single-node cluster with `tiebeamd dev`, installs a
//! plug-in in it, and runs one of the plug-in's jobs.

use super::read_and_pack::PluginFolder;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use serde_json::json;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use tiebeam_proto::RpcError;

/// The id of the first node of `tiebeamd dev`.
const NODE: u32 = 11;

fn quote_shell_command(words: &[&str]) -> String {
    Vec::from_iter(words.iter().map(|word| format!("'{}'", word.replace('\'', r"'\''")))).join(" ")
}

/// Returns the labels that the temporary cluster's only node needs in order to match these node
/// selectors.
fn labels_matching_selectors(selectors: &[String]) -> serde_json::Map<String, serde_json::Value> {
    let label = |selector: &String| {
        let group = selector.strip_prefix("group:").map(|group| ("group", group));
        group.or(selector.split_once('=')).map(|(key, value)| (key.to_owned(), json!(value)))
    };
    selectors.iter().filter_map(label).collect()
}

/// Runs a plug-in's job in a temporary cluster. This process is replaced by `tiebeamd dev` (exec),
/// so that signals and the exit status pass through.
pub(super) fn run(
    folder: &Path,
    job: &str,
    params: &[String],
    is_json: bool,
) -> Result<CliExitStatus, CliError> {
    let manifest = PluginFolder::read(folder)?.manifest;
    let known = manifest.jobs.keys().map(String::as_str);
    let unknown = || crate::Error::Rpc(RpcError::no_such("job", "job", job, known));
    let selectors =
        manifest.jobs.get(job).ok_or_else(unknown)?.node_selectors().unwrap_or_default();
    let failed = |what| move |source| CliError::Terminal { what, source };
    let own = std::env::current_exe().map_err(failed("find this program"))?;
    let client = own.to_string_lossy();
    let mut lines =
        vec![quote_shell_command(&[&client, "plugin", "add", "--", &folder.to_string_lossy()])];
    let labels = labels_matching_selectors(&selectors);
    if !labels.is_empty() {
        let params = json!({"nid": NODE, "set": labels}).to_string();
        lines.push(quote_shell_command(&[&client, "exec", "node_label", "-A", &params]));
    }
    let mut call = vec![&*client, "exec", job];
    call.extend(is_json.then_some("-j").into_iter().chain(params.iter().map(String::as_str)));
    let script =
        format!("{} >/dev/null && {}", lines.join(" >/dev/null && "), quote_shell_command(&call));
    let free = std::net::TcpListener::bind("127.0.0.1:0").and_then(|socket| socket.local_addr());
    let listen = free.map_err(failed("find a free port"))?.to_string();
    let beside = own.with_file_name("tiebeamd");
    let mut cluster =
        Command::new(if beside.exists() { beside.as_path() } else { Path::new("tiebeamd") });
    cluster.args(["dev", "--quiet", "--nodes", "1", "--listen", &listen, "--exec", &script]);
    // Remove the `TIEBEAM_*` environment variables. The `tiebeam` commands that install and run the
    // plug-in would inherit them, and a variable such as `TIEBEAM_URL` could direct those commands
    // to the operator's real cluster instead of the temporary one.
    for (name, _) in
        std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"TIEBEAM_"))
    {
        cluster.env_remove(name);
    }
    Err(failed("start tiebeamd, which runs the temporary cluster")(cluster.exec()))
}
