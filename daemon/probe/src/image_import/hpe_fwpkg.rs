//! Loads one of HPE's `.fwpkg` packages.

use super::described_images::{default_image_name, read_description_file};
use super::image_source::FirmwareImportSource;
use super::{LeftOut, add_image, import_from_json_description, unpack_archive};
use serde_json::Value;
use std::path::Path;
use tiebeam_devices::firmware::hpe_fwpkg;
use tiebeam_devices::firmware::image::FirmwareImageFileInfo;
use tiebeam_devices::firmware::image_store_protocol::FirmwareImportResult;

const INNER_DESCRIPTION: &str = "payload.json";

/// The name of the JSON description that may accompany a package.
pub fn sidecar_name(name: &str) -> String {
    format!("{}.json", name.rsplit_once('.').map_or(name, |(stem, _)| stem))
}

fn read_json(file: &FirmwareImageFileInfo) -> Result<Value, String> {
    let text = tiebeam_proto::pem::text(&read_description_file(file)?);
    serde_json::from_str(&text).map_err(|why| format!("{} is no JSON: {why}", file.name))
}

/// Imports an HPE package. Newer packages are not zip files, and come with a JSON description in a
/// sidecar file. A sidecar takes precedence over the description inside the package.
pub async fn import_fwpkg(
    source: &FirmwareImportSource,
    name: &str,
    file: &FirmwareImageFileInfo,
    loaded: &mut FirmwareImportResult,
) -> Result<(), String> {
    let zip = FirmwareImportSource::open_zip(Path::new(&file.sha256));
    let description = match (source.fetch_file(&sidecar_name(name)).await, &zip) {
        (Ok(sidecar), _) if hpe_fwpkg::is_fwpkg_description(&read_json(&sidecar)?) => sidecar,
        // The sidecar is not in HPE's format, so treat it as an image description written by the
        // operator.
        (Ok(sidecar), _) => {
            let read = import_from_json_description(source, name, &sidecar, loaded).await;
            return read.map_err(LeftOut::into_reason);
        }
        (Err(_), Some((zip, names))) => {
            let inner = names.iter().find(|name| name.eq_ignore_ascii_case(INNER_DESCRIPTION));
            zip.fetch_file(inner.ok_or("the package lacks payload.json")?).await?
        }
        (Err(_), None) => {
            return Err(format!(
                "it is no zip, so {} must lie beside it",
                sidecar_name(&file.name)
            ));
        }
    };
    let payloads = hpe_fwpkg::parse_fwpkg_description(&read_json(&description)?)?;
    let count = payloads.len();
    for (nth, payload) in (1..).zip(payloads) {
        let image = match (&payload.member, &zip) {
            (Some(member), Some((zip, _))) => {
                unpack_archive::check_relative_path(member)?;
                zip.fetch_file(member).await?
            }
            _ => file.clone(),
        };
        let name = default_image_name(file, nth, count);
        loaded.warn(&name, payload.warning);
        add_image(loaded, name, payload.fields, &image)?;
        loaded.unnamed.insert(loaded.images.len() - 1);
    }
    Ok(())
}
