//! Imports the images that JSON descriptions name, beside them or in one package with them.

use super::image_source::FirmwareImportSource;
use super::{LeftOut, add_image, extension, note_left_out, split_path, unpack_archive};
use tiebeam_devices::firmware::image::FirmwareImageFileInfo;
use tiebeam_devices::firmware::image_description_parser::{self, FirmwareManifestEntry};
use tiebeam_devices::firmware::image_store_protocol::FirmwareImportResult;

/// Maximum size of a description file, which needs a few hundred bytes for each image.
const DESCRIPTION_BYTES_MAX: u64 = 1 << 20;

pub fn read_description_file(file: &FirmwareImageFileInfo) -> Result<Vec<u8>, String> {
    if file.bytes > DESCRIPTION_BYTES_MAX {
        return Err("a description has at most 1 MiB".to_owned());
    }
    std::fs::read(&file.sha256).map_err(|error| error.to_string())
}

/// Derives an image's name from its file name, for use if the JSON description of the image gives
/// no name. If the description lists several images (`count`), the image's number `nth` is
/// appended.
pub fn default_image_name(file: &FirmwareImageFileInfo, nth: usize, count: usize) -> String {
    let stem = file.name.rsplit_once('.').map_or("", |(stem, _)| stem);
    let stem = stem.replace(|c: char| !c.is_ascii_alphanumeric() && !"._".contains(c), "-");
    if count == 1 { format!("{stem:.63}") } else { format!("{stem:.58}-{nth}") }
}

/// Parses a JSON file that describes firmware images. Returns each description with the name of its
/// image.
fn parse_description_file(
    file: &FirmwareImageFileInfo,
) -> Result<Vec<(String, FirmwareManifestEntry)>, LeftOut> {
    let bytes = read_description_file(file)?;
    let all = match image_description_parser::parse_image_descriptions(&bytes) {
        Err(why) if image_description_parser::is_other_json(&bytes) => {
            return Err(LeftOut::NoFirmware(why));
        }
        all => all?,
    };
    all.iter().try_for_each(|one| unpack_archive::check_relative_path(&one.file))?;
    let count = all.len();
    let named = |(nth, one): (usize, FirmwareManifestEntry)| {
        (one.name.clone().unwrap_or_else(|| default_image_name(file, nth, count)), one)
    };
    Ok((1..).zip(all).map(named).collect())
}

fn add_described_image(
    loaded: &mut FirmwareImportResult,
    (image, entry): (String, FirmwareManifestEntry),
    file: &FirmwareImageFileInfo,
) -> Result<(), String> {
    loaded.warn(&image, entry.warnings);
    add_image(loaded, image, entry.fields, file)?;
    loaded.unnamed.extend(entry.name.is_none().then_some(loaded.images.len() - 1));
    Ok(())
}

pub async fn import_from_json_description(
    source: &FirmwareImportSource,
    name: &str,
    file: &FirmwareImageFileInfo,
    loaded: &mut FirmwareImportResult,
) -> Result<(), LeftOut> {
    for described in parse_description_file(file)? {
        let file =
            source.fetch_file(&format!("{}{}", split_path(name).0, described.1.file)).await?;
        add_described_image(loaded, described, &file)?;
    }
    Ok(())
}

pub fn import_archive(
    package: &FirmwareImageFileInfo,
    loaded: &mut FirmwareImportResult,
) -> Result<(), LeftOut> {
    let entries = unpack_archive::unpack_package(package)?;
    // Skip hidden files, because macOS adds a hidden copy of each file to an archive.
    let describes = |name: &str| extension(name) == "json" && !split_path(name).1.starts_with('.');
    let mut has_description = false;
    for (name, entry) in entries.iter().filter(|(name, _)| describes(name)) {
        let add_one = |described: (String, FirmwareManifestEntry)| {
            let file = &described.1.file;
            let found =
                entries.get(&format!("{}{}", split_path(name).0, file.trim_start_matches("./")));
            let found = found.ok_or_else(|| format!("the package lacks {file}"))?;
            add_described_image(loaded, described, found.as_ref()?)
        };
        let all = entry.clone().map_err(LeftOut::from).and_then(|it| parse_description_file(&it));
        match all.and_then(|all| Ok(all.into_iter().try_for_each(add_one)?)) {
            Err(LeftOut::NoFirmware(_)) => continue,
            // Many packages may have a description of this name.
            Err(why) => note_left_out(loaded, &format!("{}/{name}", package.name), why),
            Ok(()) => {}
        }
        has_description = true;
    }
    let none = || LeftOut::NoFirmware(unpack_archive::NO_DESCRIPTION.to_owned());
    has_description.then_some(()).ok_or_else(none)
}
