//! Renders a template's files under a memory limit, and finds out which of them have a secret.

use super::{FileSpec, RenderInput};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::Value;
use tiebeam_proto::path::escape;
use tiebeam_proto::record::is_hidden_secret;

const FILE_BYTES_MAX: usize = 4 << 20;
const MEMORY_BYTES_MAX: u64 = 256 << 20;
pub(crate) const READABLE_BY_OTHERS: u32 = 0o004;

pub(crate) struct RenderedFile {
    pub content: String,
    pub has_secret: bool,
    pub warning: Option<String>,
}

fn render_file(request: &RenderInput, file: &FileSpec) -> Result<RenderedFile, String> {
    let render = |values| tiebeam_jinja::render(&file.text, values, request.dialect);
    let tiebeam_jinja::Rendered { text: content, warning } = render(&request.values)?;
    if content.len() > FILE_BYTES_MAX {
        return Err("it has more than 4 MiB".to_owned());
    }
    let has_secret = request.masked_values != request.values
        && !render(&request.masked_values).is_ok_and(|masked| masked.text == content);
    if has_secret && file.mode.is_some_and(|mode| mode & READABLE_BY_OTHERS != 0) {
        return Err("it has a secret, so its `mode` must not let others read it".to_owned());
    }
    if let Some(path) = find_hash(&request.values, &content) {
        return Err(format!(
            "it has the hash of a secret in place of {path}: set the secret itself there"
        ));
    }
    Ok(RenderedFile { content, has_secret, warning })
}

/// The path of a secret's hash that has reached the file. A real secret is revealed by then.
fn find_hash(values: &Value, content: &str) -> Option<String> {
    values.as_object()?.iter().find_map(|(key, value)| {
        if is_hidden_secret(value) {
            let digest = value["secret"].as_str().filter(|it| it.starts_with("sha256:"))?;
            return content.contains(digest).then(|| escape(key).to_string());
        }
        find_hash(value, content).map(|below| format!("{}/{below}", escape(key)))
    })
}

/// The size of this process's data segment (`VmData`) in bytes, which `RLIMIT_DATA` limits. Most of
/// it is reserved by the allocator.
fn data_segment_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmData:"))?;
    line.trim().strip_suffix(" kB")?.parse::<u64>().ok().map(|kib| kib << 10)
}

/// Renders all files under a memory limit. The limit is lifted afterwards, because the template's
/// `check`, `reload` and `verify` commands would inherit it.
pub(crate) fn render_files(request: &RenderInput) -> Result<Vec<RenderedFile>, String> {
    let limits = getrlimit(Resource::RLIMIT_DATA).ok();
    if let Some(((soft, hard), used)) = limits.zip(data_segment_bytes()) {
        let _ = setrlimit(Resource::RLIMIT_DATA, soft.min(used + MEMORY_BYTES_MAX), hard);
    }
    let render = |file: &FileSpec| {
        render_file(request, file).map_err(|why| format!("{}: {why}", file.path.display()))
    };
    let rendered = request.files.iter().map(render).collect();
    if let Some((soft, hard)) = limits {
        let _ = setrlimit(Resource::RLIMIT_DATA, soft, hard);
    }
    rendered
}
