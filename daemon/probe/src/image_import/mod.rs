//! The probe process that imports firmware images. Untrusted archives are unpacked here, outside
//! the daemon.
//!
//! Every file is copied into the working directory and named by its SHA-256. A file name from a
//! download source or an archive is never used as a path on this machine.

pub mod catalog_xml;
mod dell_catalog_import;
mod hpe_fwpkg;
mod image_source;
mod spool_writer;
mod unpack_archive;

use dell_catalog_import::DellFirmwareCatalog;
use image_source::FirmwareImportSource;
use rustix::process::{Resource, Rlimit, setrlimit};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tiebeam_devices::firmware::image::FirmwareImageFileInfo;
use tiebeam_devices::firmware::image_description_parser::{self, FirmwareManifestEntry};
use tiebeam_devices::firmware::image_store_protocol::{
    FirmwareImportRequest, FirmwareImportResult,
};

/// Memory limit of this process. A compressed archive declares the size of its decompression
/// dictionary, so it could demand a huge allocation.
const MEMORY_BYTES_MAX: u64 = 2 << 30;
/// Maximum size of a description file, which needs a few hundred bytes for each image.
const DESCRIPTION_BYTES_MAX: u64 = 1 << 20;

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
        list_package_files(&source, &request.from).await?
    } else {
        vec![request.from.clone()]
    };
    if request.bare.is_none()
        && request.selection.is_none()
        && names.iter().any(|n| dell_catalog_import::has_xml_extension(n))
    {
        return Ok(FirmwareImportResult { needs_selection: true, ..loaded });
    }
    for name in &names {
        let read = match fetch_file_or_repository(request, &source, name).await {
            Err(why) if !is_folder => return Err(why),
            Err(why) => Err(why),
            Ok(opened) => import_file(request, &source, name, opened, &mut loaded).await,
        };
        loaded.refused.extend(read.err().map(|why| (split_path(name).1.to_owned(), why)));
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
) -> Result<Vec<String>, String> {
    let mut names = source.list_directory(folder).await?;
    let packages = names.iter().filter(|name| extension(name) == "fwpkg");
    let sidecars = Vec::from_iter(packages.map(|name| hpe_fwpkg::sidecar_name(name)));
    names.retain(|name| {
        let is_package = ["fwpkg", "json", "rpm", "zip"].contains(&extension(name).as_str());
        dell_catalog_import::is_catalog_name(name) || is_package && !sidecars.contains(name)
    });
    names.sort();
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
) -> Result<(), String> {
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
            return import_catalog(request, &catalog, loaded).await;
        }
    };
    if let Some((image, fields)) = request.bare.clone() {
        return add_image(loaded, image, fields, &file);
    }
    if dell_catalog_import::has_xml_extension(name) {
        let catalog =
            DellFirmwareCatalog { source, name, path: Path::new(&file.sha256), origin: name };
        return import_catalog(request, &catalog, loaded).await;
    }
    // Over plain HTTP, fetch only the requested file, and no catalog or JSON description beside it.
    // Without TLS, only a file with a known checksum can be trusted, and only the requested file
    // has one.
    let nearby = if name.starts_with("http://") { &FirmwareImportSource::Empty } else { source };
    match extension(name).as_str() {
        "json" => import_from_json_description(nearby, name, &file, loaded).await,
        "fwpkg" => hpe_fwpkg::import_fwpkg(nearby, name, &file, loaded).await,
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
) -> Result<(), String> {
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

fn read_description_file(file: &FirmwareImageFileInfo) -> Result<Vec<u8>, String> {
    if file.bytes > DESCRIPTION_BYTES_MAX {
        return Err("a description has at most 1 MiB".to_owned());
    }
    std::fs::read(&file.sha256).map_err(|error| error.to_string())
}

/// Derives an image's name from its file name, for use if the JSON description of the image gives
/// no name. If the description lists several images (`count`), the image's number `nth` is
/// appended.
fn default_image_name(file: &FirmwareImageFileInfo, nth: usize, count: usize) -> String {
    let stem = file.name.rsplit_once('.').map_or("", |(stem, _)| stem);
    let stem = stem.replace(|c: char| !c.is_ascii_alphanumeric() && !"._".contains(c), "-");
    if count == 1 { format!("{stem:.63}") } else { format!("{stem:.58}-{nth}") }
}

/// Parses a JSON file that describes firmware images. Returns each description with the name of its
/// image.
fn parse_description_file(
    file: &FirmwareImageFileInfo,
) -> Result<Vec<(String, FirmwareManifestEntry)>, String> {
    let all = image_description_parser::parse_image_descriptions(&read_description_file(file)?)?;
    all.iter().try_for_each(|one| unpack_archive::check_relative_path(&one.file))?;
    let count = all.len();
    let named = |(nth, one): (usize, FirmwareManifestEntry)| {
        (one.name.clone().unwrap_or_else(|| default_image_name(file, nth, count)), one)
    };
    Ok((1..).zip(all).map(named).collect())
}

async fn import_from_json_description(
    source: &FirmwareImportSource,
    name: &str,
    file: &FirmwareImageFileInfo,
    loaded: &mut FirmwareImportResult,
) -> Result<(), String> {
    for (image, FirmwareManifestEntry { file, fields, warnings, .. }) in
        parse_description_file(file)?
    {
        loaded.warn(&image, warnings);
        add_image(
            loaded,
            image,
            fields,
            &source.fetch_file(&format!("{}{file}", split_path(name).0)).await?,
        )?;
    }
    Ok(())
}

fn import_archive(
    file: &FirmwareImageFileInfo,
    loaded: &mut FirmwareImportResult,
) -> Result<(), String> {
    let entries = unpack_archive::unpack_package(file)?;
    // Skip hidden files, because macOS adds a hidden copy of each file to an archive.
    let describes = |name: &str| extension(name) == "json" && !split_path(name).1.starts_with('.');
    for (name, entry) in entries.iter().filter(|(name, entry)| describes(name) || entry.is_err()) {
        let add_one = |(image, entry): (String, FirmwareManifestEntry)| {
            let FirmwareManifestEntry { file, fields, warnings, .. } = entry;
            loaded.warn(&image, warnings);
            let found =
                entries.get(&format!("{}{}", split_path(name).0, file.trim_start_matches("./")));
            let found = found.ok_or_else(|| format!("the package lacks {file}"))?;
            add_image(loaded, image, fields, found.as_ref()?)
        };
        let read = entry
            .clone()
            .and_then(|file| parse_description_file(&file)?.into_iter().try_for_each(add_one));
        loaded.refused.extend(read.err().map(|why| (name.clone(), why)));
    }
    entries
        .keys()
        .any(|name| describes(name))
        .then_some(())
        .ok_or_else(|| unpack_archive::NO_DESCRIPTION.to_owned())
}
