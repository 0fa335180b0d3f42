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
    "address.js" "api.js" "main.js" "news.js" "oidc.js" "second-factor.js" "session.js"
    "pages/catalogue.js" "pages/config.js" "pages/databases.js" "pages/device.js"
    "pages/devices.js" "pages/feeds.js" "pages/firmware.js" "pages/job.js" "pages/jobs.js"
    "pages/overview.js" "pages/access.js" "pages/schedules.js" "pages/start.js"
    "pages/templates.js" "pages/timeline.js" "pages/files.js" "pages/node.js"
    "view/edit.js" "view/node-steps.js" "pages/nodes.js" "pictures.css"
    "view/value-editor.js" "view/value-input.js" "view/template-files.js" "view/transfer.js"
    "view/prefill.js" "values.js"
    "view/answers.js" "view/chart.js" "view/diff.js" "view/plan.js" "view/search.js"
    "view/stages.js" "view/trends.js" "view/turns.js" "view/words.js"
    "view/health.js" "view/event-log.js" "pages/approvals.js" "view/tree.js" "pages/search.js"
    "view/field.js" "view/firmware.js" "view/frame.js" "view/job-counts.js"
    "view/job-list.js" "view/json.js" "view/output.js" "view/retry.js" "view/terminal.js"
    "view/time.js" "view/unconfirmed.js" "view/value.js" "view/widgets.js"
};

/// Serves a static file. Paths outside `/console/files/` get `index.html`, which routes by URL on
/// the client.
pub async fn serve_file(path: &str, has_oidc: bool) -> HttpResponse {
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
        Some(folder) => tokio::fs::read_to_string(Path::new(&folder).join(name)).await,
        None => Ok((*text).to_owned()),
    };
    match read {
        Ok(mut text) => {
            if *name == "index.html" {
                text = text.replace("{console}", &relative_path_to_root(path));
                text = text.replace("{oidc}", &has_oidc.to_string());
            }
            http_response::with_body(StatusCode::OK, kind, text.into_bytes())
        }
        Err(error) => http_response::text(StatusCode::NOT_FOUND, format!("{name}: {error}")),
    }
}

/// The relative URL from `page` to `/console/`, such as `../../`. The page loads its files by
/// relative URLs, because a reverse proxy may have removed a prefix from the path.
fn relative_path_to_root(page: &str) -> String {
    "../".repeat(page.matches('/').count().saturating_sub(2))
}
