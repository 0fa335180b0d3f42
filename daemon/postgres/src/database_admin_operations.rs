//! Performs one database administration request that a job has sent to this node. Examples are
//! creating a volume (the directory that holds PostgreSQL instances), stopping an instance, setting
//! a password and listing backups.

use crate::backup::{self, LocalPostgresPrimary, PROGRESS_FILE};
use crate::backup_listing::{add_wal_coverage, list_backups};
use crate::instance_directory::{PostgresInstanceDirectory, SOCKETS, disk_path, remove_tree};
use crate::major_upgrade::PostgresMajorUpgrade;
use crate::parameter_checks::{
    find_invalid_parameters, physical_memory_bytes, predict_start_error,
};
use crate::pgbackrest::PgBackRestRunner;
use crate::programs::{PostgresBinDirectory, installed_versions, run_checked_for_stdout};
use crate::psql_session::{local_psql_command, sql_literal};
use crate::server_process::PostmasterProcess;
use crate::software_checks::{check_libraries_allowed, find_obstacles};
use crate::{
    PostgresHelperProcessRequest, database_os_user, disk_monitor, format_path_error, import,
    initial_data_directory, restore,
};
use nix::unistd::{AccessFlags, User, access};
use std::collections::BTreeSet;
use std::fs;
use std::io::{ErrorKind, Read};
use std::net::{IpAddr, SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use tiebeam_databases::backup_upgrade_node_requests::DatabaseBackupStoreOperation;
use tiebeam_databases::config::OWNER_ROLE;
use tiebeam_databases::import::{Request as ImportRequest, Step};
use tiebeam_databases::node_requests::{
    NOT_INSTALLED, NodeOperation, NodeRequest, PasswordChange, PlacementFacts,
};
use tiebeamd_store::durable_file;

/// The longest path of a unix socket on Linux.
const SOCKET_PATH_BYTES_MAX: usize = 107;

pub(crate) fn run_request() -> Result<(), String> {
    let mut text = String::new();
    std::io::stdin().read_to_string(&mut text).map_err(|error| error.to_string())?;
    let input: PostgresHelperProcessRequest =
        serde_json::from_str(&text).map_err(|_| "this version does not know the request")?;
    let NodeRequest { disk, operation, .. } = &input.request;
    let settings = &input.settings;
    let user = database_os_user::database_user(settings).map_err(|error| {
        if installed_versions(settings).is_empty() { NOT_INSTALLED.to_owned() } else { error }
    })?;
    // Switch to the database's system user, except to create or remove a volume. Those two
    // operations modify the disk's top directory, which may belong to root.
    if !matches!(operation, NodeOperation::CreateVolume | NodeOperation::RemoveVolume) {
        database_os_user::become_user(&user)?;
    }
    operation.server_parameters().map_or(Ok(()), |it| check_libraries_allowed(settings, it))?;
    let needs_disk = !matches!(operation, NodeOperation::Store { .. });
    let disk = if needs_disk { disk_path(settings, disk)? } else { PathBuf::new() };
    perform_volume_operation(&input, &disk, &user)
}

fn perform_volume_operation(
    input: &PostgresHelperProcessRequest,
    disk: &Path,
    user: &User,
) -> Result<(), String> {
    let NodeRequest { volume, operation, .. } = &input.request;
    let settings = &input.settings;
    let lock_for_staging = |name| PostgresInstanceDirectory::lock_for_staging(disk, volume, name);
    let find_programs = |version: u32| PostgresBinDirectory::find(settings, version);
    let root = disk.join(volume);
    match operation {
        NodeOperation::CreateVolume => create_volume(disk, volume, user),
        NodeOperation::RemoveVolume => match fs::remove_dir(&root) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(format_path_error("remove", &root)),
        },
        NodeOperation::Inspect { ports } => {
            check_disk_path(disk, user)?;
            check_owned_or_unused(&root, user)?;
            print_json(&inspect_node(input, disk, ports))
        }
        NodeOperation::CheckParameters { version, parameters } => {
            print_json(&find_invalid_parameters(&find_programs(*version)?, parameters))
        }
        NodeOperation::CheckStart { directory, version, parameters } => {
            let programs = find_programs(*version)?;
            print_json(&predict_start_error(&programs, &root.join(directory), parameters)?)
        }
        NodeOperation::SetAdminPassword(change) => {
            set_admin_password(&find_programs(change.version)?, disk, change)
        }
        NodeOperation::ResetOverrides { instance, names } => {
            reset_overrides(&find_programs(instance.version)?, disk, instance.port, names)
        }
        NodeOperation::CreateInstance(options) => {
            let programs = find_programs(options.version)?;
            let directory = lock_for_staging(&options.directory)?;
            initial_data_directory::create_initial_data_directory(&directory, &programs, options)
        }
        NodeOperation::StopInstance { directory } => {
            stop_instance(&PostgresInstanceDirectory::lock(disk, volume, directory)?)
        }
        NodeOperation::RemoveInstance { directory } => {
            remove_instance(&PostgresInstanceDirectory::lock(disk, volume, directory)?)
        }
        NodeOperation::BackupProgress { directory } => {
            let text = fs::read_to_string(root.join(directory).join(PROGRESS_FILE));
            print_json(&text.ok().and_then(|text| text.parse::<u8>().ok()).unwrap_or(0))
        }
        NodeOperation::ArchiveCommit(instance) => {
            LocalPostgresPrimary::find(settings, (disk, volume), instance)?.archive_current_wal()
        }
        NodeOperation::CheckUpgrade(options) => {
            print_json(&PostgresMajorUpgrade::new(settings, &root, options)?.check()?)
        }
        NodeOperation::Upgrade(options) => {
            let directory = lock_for_staging(&options.seed.directory)?;
            PostgresMajorUpgrade::new(settings, &root, options)?.upgrade(&directory)
        }
        NodeOperation::Store { operation, .. } => run_backup_store_request(input, operation),
        NodeOperation::CheckSoftware { version, libraries, collations } => {
            print_json(&find_obstacles(settings, &find_programs(*version)?, libraries, collations)?)
        }
        NodeOperation::FindSourceAddresses { hosts } => print_json(&source_addresses(hosts)),
        NodeOperation::FindImport { directory } => {
            print_json(&import::read_staged(&root.join(directory)))
        }
        NodeOperation::Import(request) => run_import_step(input, disk, request),
    }
}

/// The names come from the agent, which takes only letters, digits, `_` and `.` from the file.
fn reset_overrides(
    programs: &PostgresBinDirectory,
    disk: &Path,
    port: u16,
    names: &[String],
) -> Result<(), String> {
    let resets = names.iter().map(|name| format!("ALTER SYSTEM RESET \"{name}\";\n"));
    let statements = String::from_iter(resets) + "SELECT pg_reload_conf();\n";
    let mut psql = local_psql_command(programs, &disk.join(SOCKETS), port);
    run_checked_for_stdout(&mut psql, &statements).map(drop)
}

fn remove_instance(directory: &PostgresInstanceDirectory) -> Result<(), String> {
    stop_instance(directory)?;
    remove_tree(&directory.root)?;
    println!("removed {}", directory.root.display());
    Ok(())
}

fn run_import_step(
    input: &PostgresHelperProcessRequest,
    disk: &Path,
    request: &ImportRequest,
) -> Result<(), String> {
    let login = input.login.as_ref().ok_or("the credential has no secret: see credential_set")?;
    let programs = PostgresBinDirectory::find(&input.settings, request.seed.version)?;
    if request.step == Step::Inspect {
        return print_json(&import::inspect(&programs, request, login)?);
    }
    let volume = &input.request.volume;
    let directory =
        PostgresInstanceDirectory::lock_for_staging(disk, volume, &request.seed.directory)?;
    let import = import::Import::open(&directory, &programs, request, login)?;
    match request.step {
        Step::Finish => print_json(&import.finish()?),
        Step::Abort => import.abort(),
        Step::Follow | Step::Inspect => print_json(&import.follow()?),
    }
}

/// Connecting a UDP socket sends nothing, and makes the kernel choose the source address.
fn source_addresses(hosts: &[String]) -> BTreeSet<IpAddr> {
    let resolve = |host: &String| (host.trim_matches(['[', ']']), 1).to_socket_addrs().ok();
    let source = |target: SocketAddr| {
        let socket = UdpSocket::bind(if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
        socket.connect(target).and_then(|()| socket.local_addr()).map(|it| it.ip()).ok()
    };
    hosts.iter().filter_map(resolve).flatten().filter_map(source).collect()
}

/// Performs an operation on a pgBackRest backup repository, which the API calls a remote volume.
/// The path of the local disk is resolved only for operations that also involve a PostgreSQL
/// instance.
fn run_backup_store_request(
    input: &PostgresHelperProcessRequest,
    operation: &DatabaseBackupStoreOperation,
) -> Result<(), String> {
    let PostgresHelperProcessRequest { settings, request, .. } = input;
    let store = input.store.as_ref().ok_or("the remote volume was removed")?;
    let pgbackrest = &PgBackRestRunner::new(settings, store)?;
    let disk = || disk_path(settings, &request.disk);
    let primary =
        |instance| LocalPostgresPrimary::find(settings, (&disk()?, &request.volume), instance);
    match operation {
        DatabaseBackupStoreOperation::List { with_wal_of } => {
            print_json(&list_backups(pgbackrest).and_then(|mut listing| {
                if let Some(database) = with_wal_of {
                    add_wal_coverage(pgbackrest, &mut listing, database)?;
                }
                Ok(listing)
            }))
        }
        DatabaseBackupStoreOperation::CreateArchive { instance, archive } => {
            primary(instance)?.create_stanza(pgbackrest, archive)
        }
        DatabaseBackupStoreOperation::Backup(options) => {
            print_json(&primary(&options.instance)?.back_up(pgbackrest, options)?)
        }
        DatabaseBackupStoreOperation::Remove { archive, labels } => {
            backup::remove_backups(pgbackrest, &list_backups(pgbackrest)?, archive, labels)
        }
        DatabaseBackupStoreOperation::SetExpiry { archive, label, expires_s } => {
            let time = expires_s.map_or_else(|| "never".to_owned(), |time| time.to_string());
            backup::set_backup_annotation(
                pgbackrest,
                (archive, label),
                &format!("expires_s={time}"),
            )
        }
        DatabaseBackupStoreOperation::Restore(options) => {
            let seed = &options.seed;
            let programs = PostgresBinDirectory::find(settings, seed.version)?;
            let directory = PostgresInstanceDirectory::lock_for_staging(
                &disk()?,
                &request.volume,
                &seed.directory,
            )?;
            print_json(&restore::restore_to_staging(&directory, &programs, pgbackrest, options)?)
        }
    }
}

fn print_json(value: &impl serde::Serialize) -> Result<(), String> {
    println!("{}", serde_json::to_string(value).map_err(|error| error.to_string())?);
    Ok(())
}

fn stop_instance(directory: &PostgresInstanceDirectory) -> Result<(), String> {
    PostmasterProcess::adopt(&directory.data).stop_and_wait()
}

fn create_volume(disk: &Path, volume: &str, user: &User) -> Result<(), String> {
    for path in [disk.join(SOCKETS), disk.join(volume)] {
        check_owned_or_unused(&path, user)?;
        match fs::create_dir(&path) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                return Err(format_path_error("create", &path)(error));
            }
            // Use `lchown`, which does not follow symlinks, because the database's system user may
            // have placed a symlink at this path.
            _ => std::os::unix::fs::lchown(&path, Some(user.uid.as_raw()), Some(user.gid.as_raw()))
                .map_err(format_path_error("change the owner of", &path))?,
        }
    }
    durable_file::sync_folder(disk).map_err(format_path_error("sync", disk))
}

/// Fails if `path` exists and is neither owned by `user` nor an empty directory of root. Creating a
/// volume changes the directory's owner, which would take it away from another service.
fn check_owned_or_unused(path: &Path, user: &User) -> Result<(), String> {
    let Ok(found) = fs::symlink_metadata(path) else { return Ok(()) };
    let is_unused = || {
        let is_lost_and_found = |entry: fs::DirEntry| entry.file_name() == "lost+found";
        let is_empty = fs::read_dir(path).is_ok_and(|all| all.flatten().all(is_lost_and_found));
        found.uid() == 0 && found.is_dir() && is_empty
    };
    if found.uid() == user.uid.as_raw() || is_unused() {
        return Ok(());
    }
    let path = path.display();
    Err(format!("{path} exists, and does not belong to {}: take another name or disk", user.name))
}

fn check_disk_path(disk: &Path, user: &User) -> Result<(), String> {
    let socket = disk.join(SOCKETS).join(".s.PGSQL.65535");
    if socket.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
        let socket = socket.display();
        return Err(format!("{socket} is too long for a socket: give the disk a shorter path"));
    }
    for directory in Vec::from_iter(disk.ancestors()).into_iter().rev() {
        let path = directory.display();
        match access(directory, AccessFlags::X_OK) {
            Ok(()) => {}
            Err(nix::Error::ENOENT) => return Err(format!("{path} does not exist: create it")),
            Err(_) => {
                return Err(format!("the user {} cannot enter {path}: run chmod o+x", user.name));
            }
        }
    }
    Ok(())
}

fn inspect_node(
    input: &PostgresHelperProcessRequest,
    disk: &Path,
    ports: &[u16],
) -> PlacementFacts {
    let directory = disk.join(&input.request.volume);
    let entries = fs::read_dir(&directory).ok().map(|entries| {
        entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
    });
    let measured = if entries.is_some() { directory.as_path() } else { disk };
    let is_free = |port: &u16| TcpListener::bind::<(IpAddr, u16)>((input.listen, *port)).is_ok();
    PlacementFacts {
        versions: installed_versions(&input.settings).into_keys().collect(),
        free_bytes: disk_monitor::free_and_total_bytes(measured).map_or(0, |[free, _]| free),
        memory_bytes: physical_memory_bytes(),
        free_ports: ports.iter().copied().filter(is_free).collect(),
        directory,
        entries,
    }
}

fn set_admin_password(
    programs: &PostgresBinDirectory,
    disk: &Path,
    change: &PasswordChange,
) -> Result<(), String> {
    // Commit the password change synchronously, so that a standby has it too. A failover could
    // otherwise bring the old password back.
    let statements = format!(
        "SET synchronous_commit = on;\nALTER ROLE {OWNER_ROLE} PASSWORD {};\n",
        sql_literal(&change.password)
    );
    run_checked_for_stdout(
        &mut local_psql_command(programs, &disk.join(SOCKETS), change.port),
        &statements,
    )
    .map(drop)
}
