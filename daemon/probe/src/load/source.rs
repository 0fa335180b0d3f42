//! Where files come from: the member's own folder, a web server, or a bucket.

use super::spool::Spool;
use crate::{credential, web};
use reqwest::{Client, Response, Url};
use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use std::io::Write;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;
use tiebeam_devices::firmware::depot::{Load, Volume};
use tiebeam_devices::firmware::image::File;

/// How long a signature is good; S3 allows clocks to differ by as much.
const SIGNED: Duration = Duration::from_secs(900);

/// A place with files.
pub enum Source {
    /// `images.folder`, without links.
    Folder(PathBuf),
    /// Names are URLs.
    Web(Client),
    /// Names are keys.
    Bucket(Client, Box<(Bucket, Option<Credentials>)>),
}

impl Source {
    /// The source of an order.
    pub fn of(order: &Load) -> Result<Source, String> {
        let client = |url, authority| web::client(url, authority)?.build().map_err(web::failure);
        if let Some(volume) = &order.bucket {
            let login =
                volume.credential.as_ref().map(|name| credential::login(&order.logins, Some(name)));
            let login = login.transpose().map_err(|miss| miss.why)?;
            let keys = login.map(|login| Credentials::new(&login.user, &login.secret));
            let bucket = bucket(volume).ok_or("the volume's `url` names no bucket")?;
            return Ok(Source::Bucket(
                client(&volume.url, volume.authority.as_deref())?,
                Box::new((bucket, keys)),
            ));
        }
        if order.from.starts_with("https://") {
            return client(&order.from, None).map(Source::Web);
        }
        let folder = order.folder.as_ref().ok_or("the setting images.folder is not set")?;
        folder.canonicalize().map(Source::Folder).map_err(|error| format!("images.folder: {error}"))
    }

    /// Spools one file.
    pub async fn fetch(&self, name: &str) -> Result<File, String> {
        let failed = |error: std::io::Error| format!("{name}: {error}");
        let mut answer = match self {
            Source::Folder(folder) => {
                let path = Some(below(folder, name)?).filter(|path| path.is_file());
                let path =
                    path.ok_or_else(|| format!("{name} is no file; end a folder with `/`"))?;
                return Spool::copy(name, &mut std::fs::File::open(path).map_err(failed)?)
                    .map_err(failed);
            }
            Source::Web(client) => get(client, name, name).await?,
            Source::Bucket(client, at) => {
                get(client, name, at.0.get_object(at.1.as_ref(), name).sign(SIGNED).as_str())
                    .await?
            }
        };
        let mut spool = Spool::new().map_err(failed)?;
        while let Some(piece) = answer.chunk().await.map_err(web::failure)? {
            spool.write_all(&piece).map_err(failed)?;
        }
        spool.finish(name).map_err(failed)
    }

    /// The names of the files directly in a folder.
    pub async fn list(&self, prefix: &str) -> Result<Vec<String>, String> {
        match self {
            Source::Web(_) => Err("a web server lists no folder; name a file".to_owned()),
            Source::Folder(folder) => {
                let entries = below(folder, prefix)?
                    .read_dir()
                    .map_err(|error| format!("{prefix}: {error}"))?;
                Ok(entries
                    .flatten()
                    .map(|one| format!("{prefix}{}", one.file_name().display()))
                    .collect())
            }
            Source::Bucket(client, at) => {
                let mut action = at.0.list_objects_v2(at.1.as_ref());
                action.with_prefix(prefix);
                action.with_delimiter("/");
                // Servers differ in whether they encode keys that they are asked to encode.
                action.query_mut().remove("encoding-type");
                let answer = get(client, prefix, action.sign(SIGNED).as_str()).await?;
                let page =
                    ListObjectsV2::parse_response(&answer.text().await.map_err(web::failure)?);
                let page =
                    page.map_err(|error| format!("the bucket's list cannot be read: {error}"))?;
                if page.next_continuation_token.is_some() {
                    return Err(
                        "the folder has more than 1,000 files; name a smaller one".to_owned()
                    );
                }
                Ok(page.contents.into_iter().map(|object| object.key).collect())
            }
        }
    }
}

/// One answer for a missing file and a file elsewhere, so that callers learn nothing of the latter.
fn below(folder: &Path, name: &str) -> Result<PathBuf, String> {
    let climbs = Path::new(name).components().any(|part| part == Component::ParentDir);
    let path =
        folder.join(name).canonicalize().ok().filter(|path| !climbs && path.starts_with(folder));
    path.ok_or_else(|| format!("there is no {name} below images.folder ({})", folder.display()))
}

fn bucket(volume: &Volume) -> Option<Bucket> {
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
    let region = volume.region.clone().unwrap_or_else(|| "us-east-1".to_owned());
    Bucket::new(endpoint, style, name.to_owned(), region).ok()
}

async fn get(client: &Client, name: &str, url: &str) -> Result<Response, String> {
    let answer = client.get(url).send().await.map_err(web::failure)?;
    match answer.status() {
        reqwest::StatusCode::OK => Ok(answer),
        status => Err(format!("{name}: the server answers {status}")),
    }
}
