//! The probe process that imports firmware images. Untrusted archives are unpacked here, outside
//! the daemon.
//!
//! Every file is copied into the working directory and named by its SHA-256. A file name from a
//! download source or an archive is never used as a path on this machine.

pub mod catalog_xml;
mod dell_catalog_import;
mod described_images;
mod hpe_fwpkg;
mod image_source;
mod spool_writer;
mod unpack_archive;
mod yum_repository;

use dell_catalog_import::DellFirmwareCatalog;
use described_images::{import_archive, import_from_json_description};
use image_source::FirmwareImportSource;
use rustix::process::{Resource, Rlimit, setrlimit};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tiebeam_devices::firmware::image::FirmwareImageFileInfo;
use tiebeam_devices::firmware::image_store_protocol::{
    FirmwareImportRequest, FirmwareImportResult,
};

/// Memory limit of this process. A compressed archive declares the size of its decompression
/// dictionary, so it could demand a huge allocation.
const MEMORY_BYTES_MAX: u64 = 2 << 30;
/// Maximum number of packages in one import. Each image's metadata is replicated through the raft
/// log and must fit into the cluster configuration.
const PACKAGES_MAX: usize = 500;

/// Why a file has given no image.
enum LeftOut {
    /// It has an image, or may have one.
    Refused(String),
    /// It is whole, and describes no firmware.
    NoFirmware(String),
}

impl From<String> for LeftOut {
    fn from(why: String) -> LeftOut {
        LeftOut::Refused(why)
    }
}

impl LeftOut {
    fn into_reason(self) -> String {
        let (LeftOut::Refused(why) | LeftOut::NoFirmware(why)) = self;
        why
    }
}

/// Notes a file that the caller has not named by itself.
fn note_left_out(loaded: &mut FirmwareImportResult, name: &str, why: LeftOut) {
    match why {
        LeftOut::Refused(why) => drop(loaded.refused.insert(name.to_owned(), why)),
        LeftOut::NoFirmware(why) => {
            *loaded.skipped.get_or_insert(0) += 1;
            loaded.advice.get_or_insert(format!("{name}: {why}"));
        }
    }
}

/// Reads an [`FirmwareImportRequest`] from standard input, and prints a
/// `Result<FirmwareImportResult, String>` as JSON.
pub async fn main() -> ExitCode {
    let limit = Some(MEMORY_BYTES_MAX);
    // This only fails if a lower limit is already in force.
    let _ = setrlimit(Resource::Data, Rlimit { current: limit, maximum: limit });
    let input = std::io::read_to_string(std::io::stdin()).unwrap_or_default();
    let loaded = match serde_json::from_str(&input) {
        Ok(request) => import_images(&request).await,
        Err(_) => Err("this version cannot read the order".to_owned()),
    };
    crate::action_progress_output::print_progress(json!(loaded));
    ExitCode::SUCCESS
}

/// Splits a name into its directory, including the trailing slash, and its file name.
fn split_path(name: &str) -> (&str, &str) {
    name.split_at(name.rfind('/').map_or(0, |slash| slash + 1))
}

fn extension(name: &str) -> String {
    name.rsplit_once('.').map(|(_, ending)| ending.to_lowercase()).unwrap_or_default()
}

async fn import_images(request: &FirmwareImportRequest) -> Result<FirmwareImportResult, String> {
    let source = FirmwareImportSource::from_request(request)?;
    let mut loaded = FirmwareImportResult::default();
    let is_folder = split_path(&request.from).1.is_empty();
    let names = if is_folder {
        list_package_files(&source, &request.from, &mut loaded).await?
    } else {
        vec![request.from.clone()]
    };
    if request.bare.is_none()
        && request.selection.is_none()
        && !yum_repository::is_index(&request.from)
        && names.iter().any(|n| dell_catalog_import::has_xml_extension(n))
    {
        return Ok(FirmwareImportResult { needs_selection: true, ..loaded });
    }
    for name in &names {
        let read = match fetch_file_or_repository(request, &source, name).await {
            Err(why) if !is_folder => return Err(why),
            Err(why) => Err(why.into()),
            Ok(opened) => import_file(request, &source, name, opened, &mut loaded).await,
        };
        if let Err(why) = read {
            let why = if is_folder { why } else { why.into_reason().into() };
            note_left_out(&mut loaded, split_path(name).1, why);
        }
        if loaded.needs_selection {
            return Ok(FirmwareImportResult {
                needs_selection: true,
                ..FirmwareImportResult::default()
            });
        }
    }
    Ok(loaded)
}

/// Lists the files in a directory that describe images, except the sidecars of fwpkg packages.
async fn list_package_files(
    source: &FirmwareImportSource,
    folder: &str,
    loaded: &mut FirmwareImportResult,
) -> Result<Vec<String>, String> {
    let mut names = source.list_directory(folder).await?;
    names.sort();
    let below = names.iter().filter(|name| name.ends_with('/') && *name != folder);
    let below = Vec::from_iter(below.map(|name| tiebeam_devices::check::sanitize_line(name)));
    loaded.advice = (!below.is_empty()).then(|| {
        format!("Subdirectories are not read; name one of them: {:.300}", below.join(", "))
    });
    let packages = names.iter().filter(|name| extension(name) == "fwpkg");
    let sidecars = Vec::from_iter(packages.map(|name| hpe_fwpkg::sidecar_name(name)));
    names.retain(|name| {
        let is_package = ["fwpkg", "json", "rpm", "zip"].contains(&extension(name).as_str());
        dell_catalog_import::is_catalog_name(name) || is_package && !sidecars.contains(name)
    });
    // Skip `catalog.xml.gz` if the folder also has the uncompressed `catalog.xml`.
    names.dedup_by(|later, first| {
        dell_catalog_import::has_xml_extension(first) && later.trim_end_matches(".gz") == first
    });
    Ok(names)
}

enum FirmwareFileOrRepository {
    File(FirmwareImageFileInfo),
    /// A zip archive that holds a firmware repository, and the name of the catalog file inside the
    /// archive.
    Repository(FirmwareImportSource, String),
}

async fn fetch_file_or_repository(
    request: &FirmwareImportRequest,
    source: &FirmwareImportSource,
    name: &str,
) -> Result<FirmwareFileOrRepository, String> {
    let repository = |path: PathBuf| {
        let (zip, names) = FirmwareImportSource::open_zip(&path)
            .filter(|_| request.bare.is_none() && extension(name) == "zip")?;
        let catalog =
            names.into_iter().filter(|name| dell_catalog_import::is_catalog_name(name)).min()?;
        Some(FirmwareFileOrRepository::Repository(zip, catalog))
    };
    // Read a local zip of a firmware repository in place instead of copying it into the working
    // directory. The zip may exceed the size limit for such a copy.
    if let Some(opened) =
        source.local_path(name).filter(|_| request.sha256.is_none()).and_then(repository)
    {
        return Ok(opened);
    }
    let file = source.fetch_file(name).await?;
    if request.sha256.as_ref().is_some_and(|wanted| !wanted.eq_ignore_ascii_case(&file.sha256)) {
        return Err(format!(
            "{} has the checksum {}, not that of `sha256`",
            file.name, file.sha256
        ));
    }
    Ok(repository(PathBuf::from(&file.sha256)).unwrap_or(FirmwareFileOrRepository::File(file)))
}

async fn import_file(
    request: &FirmwareImportRequest,
    source: &FirmwareImportSource,
    name: &str,
    opened: FirmwareFileOrRepository,
    loaded: &mut FirmwareImportResult,
) -> Result<(), LeftOut> {
    let file = match opened {
        FirmwareFileOrRepository::File(file) => file,
        FirmwareFileOrRepository::Repository(zip, inner) => {
            let file = zip.fetch_file(&inner).await?;
            let catalog = DellFirmwareCatalog {
                source: &zip,
                name: &inner,
                path: Path::new(&file.sha256),
                origin: name,
            };
            return Ok(import_catalog(request, &catalog, loaded).await?);
        }
    };
    if let Some((image, fields)) = request.bare.clone() {
        return Ok(add_image(loaded, image, fields, &file)?);
    }
    if yum_repository::is_index(name) {
        return Ok(yum_repository::import(source, name, &file, loaded).await?);
    }
    if dell_catalog_import::has_xml_extension(name) {
        let catalog =
            DellFirmwareCatalog { source, name, path: Path::new(&file.sha256), origin: name };
        return Ok(import_catalog(request, &catalog, loaded).await?);
    }
    // Over plain HTTP, fetch only the requested file, and no catalog or JSON description beside it.
    // Without TLS, only a file with a known checksum can be trusted, and only the requested file
    // has one.
    let nearby = if name.starts_with("http://") { &FirmwareImportSource::Empty } else { source };
    match extension(name).as_str() {
        "json" => import_from_json_description(nearby, name, &file, loaded).await,
        "fwpkg" => Ok(hpe_fwpkg::import_fwpkg(nearby, name, &file, loaded).await?),
        "exe" => import_dell_package(request, source, name, &file, loaded).await,
        _ => import_archive(&file, loaded),
    }
}

async fn import_catalog(
    request: &FirmwareImportRequest,
    catalog: &DellFirmwareCatalog<'_>,
    loaded: &mut FirmwareImportResult,
) -> Result<(), String> {
    match &request.selection {
        Some(selection) => catalog.import_selected_packages(selection, loaded).await,
        None => {
            loaded.needs_selection = true;
            Ok(())
        }
    }
}

/// Imports a Dell package with the metadata from a catalog. Searches the catalogs that were loaded
/// before, and those in the directories above the file.
async fn import_dell_package(
    request: &FirmwareImportRequest,
    source: &FirmwareImportSource,
    name: &str,
    file: &FirmwareImageFileInfo,
    loaded: &mut FirmwareImportResult,
) -> Result<(), LeftOut> {
    let mut catalogs = request.known_catalogs.clone();
    let folders = name.rmatch_indices('/').map(|(at, _)| &name[..=at]).chain([""]);
    for folder in folders {
        let names = source.list_directory(folder).await.unwrap_or_default();
        catalogs
            .extend(names.into_iter().filter(|name| dell_catalog_import::is_catalog_name(name)));
    }
    for name in &catalogs {
        let web =
            name.contains("://").then(|| FirmwareImportSource::for_web_server(name).ok()).flatten();
        let source = web.as_ref().unwrap_or(source);
        // Skip a catalog that has been removed since it was imported.
        let spooled =
            match fetch_file_or_repository(&FirmwareImportRequest::default(), source, name).await {
                Ok(FirmwareFileOrRepository::File(spooled)) => spooled,
                Ok(FirmwareFileOrRepository::Repository(zip, inner)) => {
                    zip.fetch_file(&inner).await?
                }
                Err(_) => continue,
            };
        let catalog =
            DellFirmwareCatalog { source, name, path: Path::new(&spooled.sha256), origin: name };
        if catalog.import_file_if_listed(file, loaded)? {
            return Ok(());
        }
    }
    import_archive(file, loaded)
}

fn add_image(
    loaded: &mut FirmwareImportResult,
    name: String,
    mut fields: serde_json::Value,
    file: &FirmwareImageFileInfo,
) -> Result<(), String> {
    if file.bytes == 0 {
        return Err(format!("{} is empty", file.name));
    }
    fields["file"] = json!(file);
    loaded.images.push((name, fields));
    Ok(())
}
