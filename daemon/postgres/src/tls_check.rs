//! Lets PostgreSQL load a certificate and a list of ciphers, as it does at its start.

use crate::format_path_error;
use crate::parameter_checks::in_stub_data_directory;
use crate::programs::{PostgresBinDirectory, run_checked_for_stdout};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

pub(crate) const CIPHERS: &str = "ssl_ciphers";

/// A certificate with its key, in PEM. Its name is arbitrary, because it is never verified. SCRAM
/// channel binding authenticates the server through the password instead.
pub(crate) fn self_signed() -> Result<String, String> {
    let made = rcgen::generate_simple_self_signed(["tiebeam-database".to_owned()]);
    let made = made.map_err(|error| format!("cannot create a certificate: {error}"))?;
    Ok(made.cert.pem() + &made.signing_key.serialize_pem())
}

/// `scratch` is a data directory that no server uses.
pub(crate) fn load(
    programs: &PostgresBinDirectory,
    scratch: &Path,
    pem: &str,
    ciphers: Option<&str>,
) -> Result<(), String> {
    let file = tempfile::Builder::new().prefix("server.pem").rand_bytes(0).tempfile_in(scratch);
    let mut file = file.map_err(format_path_error("write to", scratch))?;
    file.write_all(pem.as_bytes()).map_err(format_path_error("write to", scratch))?;
    let mut server = programs.command("postgres");
    // PostgreSQL sets TLS up before it computes this parameter.
    server.args(["-C", "shared_memory_size", "-D"]).arg(scratch);
    server.args(["--ssl=on", "--ssl_cert_file=server.pem", "--ssl_key_file=server.pem"]);
    server.args(ciphers.map(|list| format!("--{CIPHERS}={list}")));
    run_checked_for_stdout(&mut server, "").map(drop)
}

pub(crate) fn load_in_instance(
    programs: &PostgresBinDirectory,
    instance: &Path,
    pem: &str,
    ciphers: Option<&str>,
) -> Result<(), String> {
    in_stub_data_directory(instance, &BTreeMap::new(), |stub| load(programs, stub, pem, ciphers))?
}
