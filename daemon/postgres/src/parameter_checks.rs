//! Lets PostgreSQL check parameters before any instance gets them. No server is started.

use crate::programs::{PostgresBinDirectory, run_checked_for_stdout};
use crate::psql_session::local_psql_command;
use crate::server_process::PostmasterProcess;
use crate::{format_path_error, server_config, software_checks, tls_check};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use tiebeam_databases::size_units::format_size;

/// PostgreSQL's error for each parameter that it refuses.
pub(crate) fn find_invalid_parameters(
    programs: &PostgresBinDirectory,
    parameters: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let check = |(name, value): (&String, &String)| {
        if name == tls_check::CIPHERS {
            let load = || {
                let scratch = software_checks::empty_data_directory(programs)?;
                tls_check::load(programs, scratch.path(), &tls_check::self_signed()?, Some(value))
            };
            return Some((name.clone(), load().err()?));
        }
        let mut command = programs.command("postgres");
        command.args(["-C", "port", "-D", "/", "--config-file=/dev/null"]);
        command.args(["-c", &format!("{name}={value}")]);
        Some((name.clone(), run_checked_for_stdout(&mut command, "").err()?))
    };
    parameters.iter().filter_map(check).collect()
}

/// Returns the reason why the instance in the directory `instance` could not start with these
/// parameters, such as two limits that contradict each other. Returns `None` if it could start, or
/// if it has no data yet.
pub(crate) fn predict_start_error(
    programs: &PostgresBinDirectory,
    instance: &Path,
    parameters: &BTreeMap<String, String>,
) -> Result<Option<String>, String> {
    let data = instance.join("data");
    if !data.join("global/pg_control").exists() {
        return Ok(None);
    }
    if let Some(error) = prepared_transactions_error(programs, &data, parameters) {
        return Ok(Some(error));
    }
    if let Some(ciphers) = parameters.get(tls_check::CIPHERS)
        && let Err(error) = tls_check::load_in_instance(
            programs,
            instance,
            &tls_check::self_signed()?,
            Some(ciphers),
        )
    {
        return Ok(Some(error));
    }
    in_stub_data_directory(instance, parameters, |stub| shared_memory_error(programs, stub))
}

/// Runs a check in a minimal copy of the instance's data directory. PostgreSQL compares parameters
/// with each other only after it has locked a data directory, and the running server holds the lock
/// on the real one.
pub(crate) fn in_stub_data_directory<T>(
    instance: &Path,
    parameters: &BTreeMap<String, String>,
    check: impl FnOnce(&Path) -> T,
) -> Result<T, String> {
    let create = |parent: &Path| {
        let scratch = tempfile::tempdir_in(parent)?;
        create_stub_data_directory(&instance.join("data"), scratch.path(), parameters)
            .map(|()| scratch)
    };
    // A new parameter may be the remedy for a full disk.
    let scratch = create(instance).or_else(|error| create(&std::env::temp_dir()).or(Err(error)));
    Ok(check(scratch.map_err(format_path_error("write to", instance))?.path()))
}

/// Names the prepared transactions, if there are more than `parameters` allow. A stopped server
/// shows only their numbers.
fn prepared_transactions_error(
    programs: &PostgresBinDirectory,
    data: &Path,
    parameters: &BTreeMap<String, String>,
) -> Option<String> {
    let limit = parameters.get("max_prepared_transactions").map_or("0", String::as_str);
    let names: Vec<String> = match PostmasterProcess::adopt(data).socket() {
        Some((sockets, port)) => {
            let query = "SELECT to_json(gid) FROM pg_prepared_xacts ORDER BY prepared";
            let mut psql = local_psql_command(programs, &sockets, port);
            run_checked_for_stdout(&mut psql, query).ok()?.lines().map(str::to_owned).collect()
        }
        None => {
            let number = |file: fs::DirEntry| {
                Some(u64::from_str_radix(file.file_name().to_str()?, 16).ok()?.to_string())
            };
            fs::read_dir(data.join("pg_twophase")).ok()?.flatten().filter_map(number).collect()
        }
    };
    (names.len() > limit.parse().ok()?).then(|| {
        format!(
            "max_prepared_transactions would be {limit}, and these transactions are prepared: \
             {:.300}; end them by COMMIT PREPARED or ROLLBACK PREPARED first",
            names.join(", ")
        )
    })
}

fn create_stub_data_directory(
    data: &Path,
    scratch: &Path,
    parameters: &BTreeMap<String, String>,
) -> std::io::Result<()> {
    fs::create_dir_all(scratch.join("global"))?;
    for name in ["PG_VERSION", "global/pg_control"] {
        fs::copy(data.join(name), scratch.join(name))?;
    }
    let pairs = parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    fs::write(scratch.join("postgresql.conf"), server_config::render_parameters(pairs))
}

fn shared_memory_error(programs: &PostgresBinDirectory, scratch: &Path) -> Option<String> {
    let mut command = programs.command("postgres");
    command.args(["-C", "shared_memory_size", "-D"]).arg(scratch);
    let needed_bytes = match run_checked_for_stdout(&mut command, "") {
        Ok(mebibytes) => mebibytes.trim().parse::<u64>().ok()? << 20,
        Err(error) => return Some(error),
    };
    (needed_bytes > physical_memory_bytes()).then(|| {
        let [needed, present] = [needed_bytes, physical_memory_bytes()].map(format_size);
        format!("PostgreSQL would need {needed} of shared memory, and the node has {present}")
    })
}

/// The machine's physical memory.
pub(crate) fn physical_memory_bytes() -> u64 {
    let system = rustix::system::sysinfo();
    system.totalram.saturating_mul(system.mem_unit.into())
}
