//! Unpacks zip and rpm packages.

use super::spool_writer::FirmwareImageSpoolWriter;
use rustix::fs::FileType;
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read};
use tiebeam_devices::firmware::image::FirmwareImageFileInfo;
use tiebeam_devices::firmware::image_store_protocol::FILE_BYTES_MAX;

/// The error message for a file that is not a package with a JSON image description.
pub const NO_DESCRIPTION: &str = "it is no package with a description; give `image` and `fields`";
/// Maximum number of files in a package. Vendors pack only one to three images.
const ENTRIES_MAX: usize = 1000;
/// Limit on the total unpacked size, because a small archive can expand to any size.
const UNPACKED_BYTES_MAX: u64 = 4 * FILE_BYTES_MAX;
/// The size of the fixed lead at the start of an rpm.
const LEAD_BYTES: i64 = 96;

/// Maps each file name in a package to the unpacked file, or to the reason why the file is refused.
pub type UnpackedFirmwareFiles = BTreeMap<String, Result<FirmwareImageFileInfo, String>>;

/// Rejects a name that escapes its directory.
pub fn check_relative_path(name: &str) -> Result<(), String> {
    match name.starts_with('/') || name.split('/').any(|part| part == "..") {
        true => Err(format!("{name:.200} leads out of its directory")),
        false => Ok(()),
    }
}

/// Extracts every file of a zip or rpm package into the working directory.
pub fn unpack_package(package: &FirmwareImageFileInfo) -> Result<UnpackedFirmwareFiles, String> {
    let unreadable = |error: io::Error| format!("it cannot be unpacked: {error}");
    let mut reader = BufReader::new(std::fs::File::open(&package.sha256).map_err(unreadable)?);
    match reader.fill_buf().map_err(unreadable)? {
        [b'P', b'K', ..] => unpack_zip(reader).map_err(unreadable),
        [0xed, 0xab, 0xee, 0xdb, ..] => {
            open_rpm_payload(reader).and_then(unpack_cpio).map_err(unreadable)
        }
        _ => Err(NO_DESCRIPTION.to_owned()),
    }
}

fn extract_archive_entry(
    entries: &mut UnpackedFirmwareFiles,
    name: &str,
    is_plain: bool,
    stated_bytes: u64,
    reader: &mut impl Read,
) -> io::Result<()> {
    if stated_bytes > FILE_BYTES_MAX {
        return Err(io::Error::other("a file has at most 1 GiB"));
    }
    let bytes: u64 = entries.values().flatten().map(|file| file.bytes).sum();
    if entries.len() >= ENTRIES_MAX || bytes + stated_bytes > UNPACKED_BYTES_MAX {
        return Err(io::Error::other("a package has at most 1,000 files and 4 GiB"));
    }
    let name =
        tiebeam_devices::check::sanitize_line(name.replace('\\', "/").trim_start_matches("./"));
    let entry = match check_relative_path(&name) {
        Ok(()) if is_plain => Ok(FirmwareImageSpoolWriter::spool_from_reader(&name, reader)?),
        checked => checked.and(Err(format!("{name} is a link, or no plain file"))),
    };
    let duplicate = entries.insert(name, entry);
    duplicate.map_or(Ok(()), |_| Err(io::Error::other("two files have one name")))
}

fn unpack_zip(reader: BufReader<std::fs::File>) -> io::Result<UnpackedFirmwareFiles> {
    let mut archive = zip::ZipArchive::new(reader)?;
    let mut entries = UnpackedFirmwareFiles::new();
    for at in 0..archive.len() {
        let mut entry = archive.by_index(at)?;
        let name = String::from_utf8_lossy(entry.name_raw()).into_owned();
        if !entry.is_dir() {
            extract_archive_entry(
                &mut entries,
                &name,
                !entry.is_symlink(),
                entry.size(),
                &mut entry,
            )?;
        }
    }
    Ok(entries)
}

/// Skips an rpm's lead, signature and header, and returns the decompressed payload.
fn open_rpm_payload(mut reader: BufReader<std::fs::File>) -> io::Result<Box<dyn Read>> {
    reader.seek_relative(LEAD_BYTES)?;
    for alignment in [8, 1] {
        let mut head = [[0; 4]; 4];
        reader.read_exact(head.as_flattened_mut())?;
        let [_, _, tags, bytes] = head.map(|number| u64::from(u32::from_be_bytes(number)));
        reader.seek_relative((16 * tags + bytes).next_multiple_of(alignment).cast_signed())?;
    }
    match reader.fill_buf()?.first() {
        Some(0x1f | 0xfd | 0x28 | b'0') => decompress(reader),
        _ => Err(io::Error::other("its payload is none of gzip, xz and zstd")),
    }
}

/// Undoes gzip, xz or zstd. Anything else is passed on as it is.
pub fn decompress(mut reader: BufReader<std::fs::File>) -> io::Result<Box<dyn Read>> {
    Ok(match reader.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(reader)),
        [0xfd, b'7', ..] => Box::new(lzma_rust2::XzReader::new(reader, false)),
        [0x28, 0xb5, ..] => Box::new(zstd::Decoder::with_buffer(reader)?),
        _ => Box::new(reader),
    })
}

fn unpack_cpio(mut archive: Box<dyn Read>) -> io::Result<UnpackedFirmwareFiles> {
    let mut entries = UnpackedFirmwareFiles::new();
    loop {
        let mut reader = cpio::NewcReader::new(archive)?;
        let name = reader.entry().name().to_owned();
        let kind = FileType::from_raw_mode(reader.entry().mode());
        if reader.entry().is_trailer() {
            // Read to the end, so that the trailing checksum of the compressed stream is verified.
            return io::copy(&mut reader.finish()?.take(1 << 20), &mut io::sink()).and(Ok(entries));
        }
        if kind != FileType::Directory {
            let bytes = reader.entry().file_size().into();
            extract_archive_entry(
                &mut entries,
                &name,
                kind == FileType::RegularFile,
                bytes,
                &mut reader,
            )?;
        }
        archive = reader.finish()?;
    }
}
