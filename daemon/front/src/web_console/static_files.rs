//! The console's static files, embedded from the folder `console` of this crate.

use crate::http_response::{self, HttpResponse};
use http::StatusCode;
use std::path::Path;

/// The environment variable that names a directory to serve instead of the embedded files.
/// `tiebeamd dev --console` uses it.
pub const FOLDER_VARIABLE: &str = "TIEBEAM_CONSOLE_DIR";

macro_rules! embedded {
    ($($name:literal)*) => { &[$(($name, include_str!(concat!("../../console/", $name)))),*] };
}

static FILES: &[(&str, &str)] = embedded! {
    "index.html" "icon.svg" "frame.css" "parts.css" "lib/lit-html.js"
    "address.js" "api.js" "main.js" "news.js" "session.js"
    "pages/catalogue.js" "pages/config.js" "pages/databases.js" "pages/devices.js" "pages/job.js"
    "pages/jobs.js" "pages/overview.js" "pages/permits.js" "pages/schedules.js" "pages/start.js"
    "pages/templates.js" "pages/timeline.js"
    "view/field.js" "view/frame.js" "view/job-list.js" "view/json.js" "view/output.js"
    "view/time.js" "view/unconfirmed.js" "view/value.js" "view/widgets.js"
};

/// Serves a static file. Paths outside `/console/files/` get `index.html`, which routes by URL on
/// the client.
pub async fn serve_file(path: &str) -> HttpResponse {
    let wanted = path.strip_prefix("/console/files/").unwrap_or("index.html");
    let Some((name, text)) = FILES.iter().find(|(name, _)| *name == wanted) else {
        return http_response::text(StatusCode::NOT_FOUND, "the console has no such file");
    };
    let kind = match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    };
    let read = match std::env::var_os(FOLDER_VARIABLE) {
        Some(folder) => tokio::fs::read(Path::new(&folder).join(name)).await,
        None => Ok(text.as_bytes().to_vec()),
    };
    match read {
        Ok(bytes) => http_response::with_body(StatusCode::OK, kind, bytes),
        Err(error) => http_response::text(StatusCode::NOT_FOUND, format!("{name}: {error}")),
    }
}
