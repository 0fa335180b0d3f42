//! The sources of image files: a local directory, a web server or an S3 bucket.

use super::spool_writer::FirmwareImageSpoolWriter;
use crate::{credential_lookup, http_client};
use reqwest::{Client, Response, Url};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use std::cell::RefCell;
use std::io::{BufReader, Write};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;
use tiebeam_devices::firmware::image::FirmwareImageFileInfo;
use tiebeam_devices::firmware::image_store_protocol::region_in_url;
use tiebeam_devices::firmware::image_store_protocol::{FirmwareImportRequest, RemoteVolumeConfig};
use zip::ZipArchive;

/// The lifetime of a signed URL. It equals the clock skew that S3 tolerates.
const SIGNATURE_TTL: Duration = Duration::from_secs(900);
/// Maximum number of keys listed from one directory of a bucket.
const KEYS_MAX: usize = 100_000;
const PAGES_MAX: usize = 1000;

/// A location from which image files are fetched by name.
pub enum FirmwareImportSource {
    /// The directory `images.folder`, with symlinks resolved.
    Folder(PathBuf),
    /// A source from which every fetch fails. An import over plain HTTP uses it for the files that
    /// accompany a package, such as descriptions. Those files have no known checksum, so they must
    /// not be fetched without TLS.
    Empty,
    /// A web server. File names are URLs.
    Web(Client),
    /// An S3 bucket. File names are object keys.
    Bucket(Client, Box<(Bucket, Option<Credentials>)>),
    /// A zip archive. File names are member names, and only requested members are unpacked.
    Zip(RefCell<ZipArchive<BufReader<std::fs::File>>>),
}

impl FirmwareImportSource {
    /// The source that an import request names.
    pub fn from_request(request: &FirmwareImportRequest) -> Result<FirmwareImportSource, String> {
        let client = |url, authority| {
            http_client::client_builder(url, authority)?
                .build()
                .map_err(http_client::error_without_url)
        };
        if let Some(volume) = &request.bucket {
            let login = volume
                .credential
                .as_ref()
                .map(|name| credential_lookup::find_credential(&request.logins, Some(name)));
            let login = login.transpose().map_err(|failure| failure.why)?;
            let keys = login.map(|login| Credentials::new(&login.user, &login.secret));
            let bucket = s3_bucket(volume).ok_or("the volume's `url` names no bucket")?;
            return Ok(FirmwareImportSource::Bucket(
                client(&volume.url, volume.authority.as_deref())?,
                Box::new((bucket, keys)),
            ));
        }
        if request.from.contains("://") {
            return FirmwareImportSource::for_web_server(&request.from);
        }
        let folder = request.folder.as_ref().ok_or("the setting images.folder is not set")?;
        folder
            .canonicalize()
            .map(FirmwareImportSource::Folder)
            .map_err(|error| format!("images.folder: {error}"))
    }

    /// Creates a web source for URLs with the same scheme as `url`.
    pub fn for_web_server(url: &str) -> Result<FirmwareImportSource, String> {
        http_client::client_builder(url, None)?
            .build()
            .map(FirmwareImportSource::Web)
            .map_err(http_client::error_without_url)
    }

    /// The path of a file on this machine, at which it can be read without a copy.
    pub fn local_path(&self, name: &str) -> Option<PathBuf> {
        let FirmwareImportSource::Folder(folder) = self else { return None };
        resolve_within_directory(folder, name).ok().filter(|path| path.is_file())
    }

    /// A zip as a source, with the names of its members; `None` if the file is no zip.
    pub fn open_zip(path: &Path) -> Option<(FirmwareImportSource, Vec<String>)> {
        let archive = ZipArchive::new(BufReader::new(std::fs::File::open(path).ok()?)).ok()?;
        let names = archive.file_names().flatten().map(String::from).collect();
        Some((FirmwareImportSource::Zip(RefCell::new(archive)), names))
    }

    /// Copies one file from the source into the working directory, where it is named by its
    /// SHA-256.
    pub async fn fetch_file(&self, name: &str) -> Result<FirmwareImageFileInfo, String> {
        let failed = |error: std::io::Error| format!("{name}: {error}");
        let mut answer = match self {
            FirmwareImportSource::Folder(folder) => {
                let path =
                    Some(resolve_within_directory(folder, name)?).filter(|path| path.is_file());
                let path =
                    path.ok_or_else(|| format!("{name} is not a file; end a directory with `/`"))?;
                return FirmwareImageSpoolWriter::spool_from_reader(
                    name,
                    &mut std::fs::File::open(path).map_err(failed)?,
                )
                .map_err(failed);
            }
            FirmwareImportSource::Empty => {
                return Err(format!("{name} has no known checksum; use https://"));
            }
            FirmwareImportSource::Zip(archive) => {
                let mut archive = archive.borrow_mut();
                let at = archive.index_for_name(name);
                let at = at.or_else(|| archive.index_for_name(&name.replace('/', "\\")));
                let at = at.ok_or_else(|| format!("the zip lacks {name}"))?;
                let mut member = archive.by_index(at).map_err(|error| failed(error.into()))?;
                return FirmwareImageSpoolWriter::spool_from_reader(name, &mut member)
                    .map_err(failed);
            }
            FirmwareImportSource::Web(client) => http_get(client, name, name).await?,
            FirmwareImportSource::Bucket(client, at) => {
                http_get(
                    client,
                    name,
                    at.0.get_object(at.1.as_ref(), name).sign(SIGNATURE_TTL).as_str(),
                )
                .await?
            }
        };
        let mut spool = FirmwareImageSpoolWriter::new().map_err(failed)?;
        while let Some(piece) = answer.chunk().await.map_err(http_client::error_without_url)? {
            spool.write_all(&piece).map_err(failed)?;
        }
        spool.finish(name).map_err(failed)
    }

    /// The names of the files directly in a folder. Those of its subdirectories end with `/`.
    pub async fn list_directory(&self, prefix: &str) -> Result<Vec<String>, String> {
        match self {
            FirmwareImportSource::Empty
            | FirmwareImportSource::Web(_)
            | FirmwareImportSource::Zip(_) => {
                Err("a directory on a web server cannot be listed; name a file".to_owned())
            }
            FirmwareImportSource::Folder(folder) => {
                let entries = resolve_within_directory(folder, prefix)?
                    .read_dir()
                    .map_err(|error| format!("{prefix}: {error}"))?;
                Ok(entries
                    .flatten()
                    .map(|one| {
                        let end = if one.path().is_dir() { "/" } else { "" };
                        format!("{prefix}{}{end}", one.file_name().display())
                    })
                    .collect())
            }
            FirmwareImportSource::Bucket(client, at) => {
                list_bucket_keys(client, &at.0, at.1.as_ref(), prefix).await
            }
        }
    }
}

async fn list_bucket_keys(
    client: &Client,
    bucket: &Bucket,
    credentials: Option<&Credentials>,
    prefix: &str,
) -> Result<Vec<String>, String> {
    let mut keys = Vec::new();
    let mut token: Option<String> = None;
    for _ in 0..PAGES_MAX {
        let mut action = bucket.list_objects_v2(credentials);
        action.with_prefix(prefix);
        action.with_delimiter("/");
        if let Some(token) = token.take() {
            action.with_continuation_token(token);
        }
        // Do not request URL-encoded keys, because not all servers honour that.
        action.query_mut().remove("encoding-type");
        let answer = http_get(client, prefix, action.sign(SIGNATURE_TTL).as_str()).await?;
        let page = ListObjectsV2::parse_response(
            &answer.text().await.map_err(http_client::error_without_url)?,
        );
        let page = page.map_err(|error| format!("the bucket's list cannot be read: {error}"))?;
        keys.extend(page.contents.into_iter().map(|object| object.key));
        keys.extend(page.common_prefixes.into_iter().map(|folder| folder.prefix));
        token = page.next_continuation_token;
        if token.is_none() {
            return Ok(keys);
        }
        if keys.len() > KEYS_MAX {
            break;
        }
    }
    Err("the directory has more than 100,000 files; name a smaller one".to_owned())
}

/// Resolves `name` inside `folder`. A path outside it gets the same error as a missing file, so
/// callers cannot probe for other files.
fn resolve_within_directory(folder: &Path, name: &str) -> Result<PathBuf, String> {
    let climbs = Path::new(name).components().any(|part| part == Component::ParentDir);
    let path =
        folder.join(name).canonicalize().ok().filter(|path| !climbs && path.starts_with(folder));
    path.ok_or_else(|| {
        format!("there is no {name} below images.folder ({}): copy it there", folder.display())
    })
}

fn s3_bucket(volume: &RemoteVolumeConfig) -> Option<Bucket> {
    let url = Url::parse(&volume.url).ok()?;
    let mut endpoint = url.join("/").ok()?;
    let (style, name) = match url.path().trim_matches('/') {
        "" => {
            let (name, host) = url.domain()?.split_once('.')?;
            endpoint.set_host(Some(host)).ok()?;
            (UrlStyle::VirtualHost, name)
        }
        name => (UrlStyle::Path, name),
    };
    let region = volume.region.as_deref().or(region_in_url(&volume.url)).unwrap_or("us-east-1");
    Bucket::new(endpoint, style, name.to_owned(), region.to_owned()).ok()
}

async fn http_get(client: &Client, name: &str, url: &str) -> Result<Response, String> {
    let answer = client.get(url).send().await.map_err(http_client::error_without_url)?;
    match answer.status() {
        reqwest::StatusCode::OK => Ok(answer),
        status => {
            let region = answer.headers().get("x-amz-bucket-region").and_then(|r| r.to_str().ok());
            let is_misdirected = matches!(status.as_u16(), 301 | 400);
            let advice = region.filter(|_| is_misdirected).map(|region| {
                format!("; the bucket is in {region:.40}: give that `region`, with its `url`")
            });
            let body = http_client::start_of_body(answer).await;
            let code = s3_error_code(&body).map(|code| format!(" ({code})")).unwrap_or_default();
            Err(format!("{name}: the server answers {status}{code}{}", advice.unwrap_or_default()))
        }
    }
}

/// Only the code is taken from an error of S3, because its other elements quote the signed request.
fn s3_error_code(body: &str) -> Option<&str> {
    let (code, _) = body.split_once("<Code>")?.1.split_once("</Code>")?;
    (code.len() <= 64 && code.chars().all(|c| c.is_ascii_alphanumeric())).then_some(code)
}
