//! Copies a foreign server, follows it as a standby, and makes the copy a seed.
//!
//! The copy runs only while a job waits for it, on a private socket. On the source, nothing but a
//! replication slot is created.

mod finish;
mod parameters;
mod source;
mod standby;

use crate::control_file::PostgresControlFile;
use crate::instance_directory::{PostgresInstanceDirectory, remove_tree};
use crate::programs::{PostgresBinDirectory, checked_stdout, run_checked_for_stdout};
use crate::server_process::PostmasterProcess;
use crate::{format_path_error, warn};
use source::Connection;
use standby::Standby;
use std::fs;
use std::path::{Path, PathBuf};
use tiebeam_databases::import::{CaughtUp, Finished, Request, SLOT, Source, Staged};
use tiebeam_databases::server_parameters::LIBRARIES;
use tiebeamd_store::durable_file;

/// The directory inside an instance's. It exists before the slot does.
pub(crate) const FOLDER: &str = "import";
const STATE: &str = "state.json";
const SOURCE_LIBRARIES: &str = "libraries";
/// The file in imported data that names the role which `initdb` made. Copies and backups have it.
const BOOTSTRAP_ROLE: &str = "tiebeam_bootstrap_role";

/// The role with the oid 10, if it is not Tiebeam's own. `pg_upgrade` must connect as that one.
pub(crate) fn bootstrap_role(data: &Path) -> Option<String> {
    let role = fs::read_to_string(data.join(BOOTSTRAP_ROLE)).ok()?;
    (!role.is_empty() && !role.contains(|c: char| c == '"' || c.is_control())).then_some(role)
}

pub(crate) fn note_bootstrap_role(data: &Path, role: &str) -> Result<(), String> {
    let path = data.join(BOOTSTRAP_ROLE);
    durable_file::replace_atomically(&path, role.as_bytes(), 0o600)
        .map_err(format_path_error("write", &path))
}

pub(crate) fn read_staged(instance: &Path) -> Option<Staged> {
    let folder = instance.join(FOLDER);
    let staged = serde_json::from_slice(&fs::read(folder.join(STATE)).ok()?).unwrap_or_default();
    Some(Staged { has_copy: folder.join("data").exists(), ..staged })
}

pub(crate) fn inspect(
    programs: &PostgresBinDirectory,
    request: &Request,
    login: &(String, String),
) -> Result<Source, String> {
    Connection::open(programs, request, login)?.inspect()
}

pub(crate) struct Import<'a> {
    directory: &'a PostgresInstanceDirectory,
    programs: &'a PostgresBinDirectory,
    request: &'a Request,
    login: &'a (String, String),
    folder: PathBuf,
    /// A complete copy, which has not been promoted.
    data: PathBuf,
}

impl<'a> Import<'a> {
    /// Stops a copy that a killed job has left running.
    pub(crate) fn open(
        directory: &'a PostgresInstanceDirectory,
        programs: &'a PostgresBinDirectory,
        request: &'a Request,
        login: &'a (String, String),
    ) -> Result<Import<'a>, String> {
        let folder = directory.root.join(FOLDER);
        let data = folder.join("data");
        PostmasterProcess::adopt(&data).stop_and_wait()?;
        Ok(Import { directory, programs, request, login, folder, data })
    }

    fn connect(&self) -> Result<Connection<'a>, String> {
        Connection::open(self.programs, self.request, self.login)
    }

    /// The job shows this text as its progress.
    fn report(&self, source: &Source, progress: &str) -> Result<(), String> {
        let staged = Staged {
            system_id: source.system_id.clone(),
            job: self.request.seed.job.clone(),
            progress: progress.to_owned(),
            ..Staged::default()
        };
        let path = self.folder.join(STATE);
        let bytes = serde_json::to_vec(&staged).unwrap_or_default();
        durable_file::replace_atomically(&path, &bytes, 0o600)
            .map_err(format_path_error("write", &path))?;
        println!("{progress}");
        Ok(())
    }

    /// The job's own checks may be old by now.
    fn inspect_again(&self, connection: &Connection<'_>) -> Result<Source, String> {
        let source = connection.inspect()?;
        let staged = read_staged(&self.directory.root);
        source.obstacles(&self.request.seed, staged.as_ref()).pop().map_or(Ok(source), Err)
    }

    pub(crate) fn follow(&self) -> Result<CaughtUp, String> {
        let connection = self.connect()?;
        let source = self.inspect_again(&connection)?;
        durable_file::ensure_dir(&self.folder, 0o700)
            .map_err(format_path_error("create", &self.folder))?;
        if !self.data.exists() {
            self.report(&source, "copying the source")?;
            self.copy(&connection, &source)?;
        }
        self.report(&source, "catching up")?;
        let mut behind_bytes = self.catch_up_and_stop(&connection, &source)?;
        // `pg_rewind` needs checksums. A copy with them can still follow a source without.
        if !PostgresControlFile::read(&self.data, self.programs)?.has_checksums() {
            self.report(&source, "enabling checksums")?;
            let mut enable = self.programs.command("pg_checksums");
            run_checked_for_stdout(enable.arg("--enable").arg(&self.data), "")?;
            behind_bytes = self.catch_up_and_stop(&connection, &source)?;
        }
        let libraries = fs::read_to_string(self.folder.join(SOURCE_LIBRARIES)).unwrap_or_default();
        Ok(CaughtUp { behind_bytes, libraries })
    }

    fn catch_up_and_stop(
        &self,
        connection: &Connection<'_>,
        source: &Source,
    ) -> Result<u64, String> {
        let mut standby = Standby::start(self, connection)?;
        let behind_bytes = standby.catch_up(connection)?;
        standby.warn_of_md5_roles(source);
        standby.stop().map(|()| behind_bytes)
    }

    fn copy(&self, connection: &Connection<'_>, source: &Source) -> Result<(), String> {
        let new = self.folder.join("data.new");
        remove_tree(&new)?;
        connection.drop_slot()?;
        let mut backup = connection.command("pg_basebackup");
        backup.arg("--pgdata").arg(&new).args(["--checkpoint=fast", "--no-manifest"]);
        backup.args(["--create-slot", "--slot", SLOT]);
        let copied = self.directory.space_guard().run(&mut backup, "", &mut |_| {});
        if let Err(error) = copied.and_then(|output| checked_stdout(&backup, &output)) {
            remove_tree(&new)?;
            // A slot without a copy would only fill the source's disk.
            if connection.drop_slot().is_ok() {
                remove_tree(&self.folder)?;
            }
            return Err(format!("pg_basebackup: {error}"));
        }
        let mut read = self.programs.command("postgres");
        let libraries = run_checked_for_stdout(read.args(["-C", LIBRARIES, "-D"]).arg(&new), "");
        if libraries.is_err() && source.libraries.is_none() {
            warn(
                "the source's preloaded libraries are unknown, because its data directory lacks \
                  its configuration: compare them yourself",
            );
        }
        let path = self.folder.join(SOURCE_LIBRARIES);
        fs::write(&path, libraries.unwrap_or_default().trim())
            .map_err(format_path_error("write", &path))?;
        // The source's files may name its archive, and hold its passwords and keys.
        for entry in fs::read_dir(&new).map_err(format_path_error("read", &new))?.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if [".conf", "patroni.", ".signal", ".key"].iter().any(|part| name.contains(part)) {
                let path = entry.path();
                match entry.file_type().is_ok_and(|it| it.is_dir()) {
                    true => remove_tree(&path)?,
                    false => fs::remove_file(&path).map_err(format_path_error("remove", &path))?,
                }
            }
        }
        fs::rename(&new, &self.data).map_err(format_path_error("rename", &new))?;
        durable_file::sync_folder(&self.folder).map_err(format_path_error("sync", &self.folder))
    }

    pub(crate) fn finish(&self) -> Result<Finished, String> {
        let connection = self.connect()?;
        let source = self.inspect_again(&connection)?;
        let mut standby = Standby::start(self, &connection)?;
        standby.catch_up(&connection)?;
        let last = finish::await_shutdown(self, &connection, &source, &mut standby)?;
        standby.stop()?;
        let timeline = finish::make_seed(self, &connection, &source, last)?;
        remove_tree(&self.folder)?;
        Ok(Finished { until: finish::format_position(last.position), timeline })
    }

    pub(crate) fn abort(&self) -> Result<(), String> {
        let staged = read_staged(&self.directory.root);
        let dropped = self.connect().and_then(|connection| {
            let found = connection.inspect()?.system_id;
            match staged.is_none_or(|staged| staged.system_id == found) {
                true => connection.drop_slot(),
                false => Err("this is not the server that was copied".to_owned()),
            }
        });
        if let Err(error) = dropped {
            warn(&format!(
                "the source may still have the slot, which keeps its WAL ({error}): run SELECT \
                 pg_drop_replication_slot('{SLOT}') there"
            ));
        }
        remove_tree(&self.folder)
    }
}
