//! Renders a template's files with MiniJinja. An error message has only the line number and the
//! error's kind, because values may be secret.

use super::target_file_io::ManagedFileFingerprint;
use super::{ManagedFileSpec, TemplateRolloutSubprocessInput};
use minijinja::syntax::SyntaxConfig;
use minijinja::value::Serde;
use minijinja::{Environment, UndefinedBehavior};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::Value;
use std::path::PathBuf;

const FILE_BYTES_MAX: usize = 4 << 20;
const INSTRUCTIONS_MAX: u64 = 20_000_000;
const MEMORY_BYTES_MAX: u64 = 256 << 20;
pub(super) const READABLE_BY_OTHERS: u32 = 0o004;

pub(super) struct RenderedTemplateFile {
    pub path: PathBuf,
    pub content: String,
    pub facts: ManagedFileFingerprint,
}

fn render_text(text: &str, values: &Value) -> Result<String, String> {
    let describe =
        |error: minijinja::Error| format!("line {}: {}", error.line().unwrap_or(1), error.kind());
    let mut environment = Environment::new();
    let syntax = SyntaxConfig::builder().trim_blocks(true).keep_trailing_newline(true).build();
    environment.set_syntax(syntax.map_err(describe)?);
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_fuel(Some(INSTRUCTIONS_MAX));
    // `render_str` does no HTML escaping, because MiniJinja selects escaping by file name and this
    // template has none.
    let content = environment.render_str(text, Serde(values)).map_err(describe)?;
    match content.len() {
        0..=FILE_BYTES_MAX => Ok(content),
        _ => Err("it has more than 4 MiB".to_owned()),
    }
}

fn render_file(
    request: &TemplateRolloutSubprocessInput,
    file: &ManagedFileSpec,
) -> Result<RenderedTemplateFile, String> {
    let content = render_text(&file.text, &request.values)?;
    let has_secret = request.masked_values != request.values
        && render_text(&file.text, &request.masked_values).ok().as_ref() != Some(&content);
    let mode = file.mode.unwrap_or(if has_secret { 0o600 } else { 0o644 });
    if has_secret && mode & READABLE_BY_OTHERS != 0 {
        return Err("it has a secret, so its `mode` must not let others read it".to_owned());
    }
    let facts = ManagedFileFingerprint::new(content.as_bytes(), file.uid, file.gid, mode);
    Ok(RenderedTemplateFile { path: file.path.clone(), content, facts })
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
pub(super) fn render_files(
    request: &TemplateRolloutSubprocessInput,
) -> Result<Vec<RenderedTemplateFile>, String> {
    let limits = getrlimit(Resource::RLIMIT_DATA).ok();
    if let Some(((soft, hard), used)) = limits.zip(data_segment_bytes()) {
        let _ = setrlimit(Resource::RLIMIT_DATA, soft.min(used + MEMORY_BYTES_MAX), hard);
    }
    let render = |file: &ManagedFileSpec| {
        render_file(request, file).map_err(|why| format!("{}: {why}", file.path.display()))
    };
    let rendered = request.files.iter().map(render).collect();
    if let Some((soft, hard)) = limits {
        let _ = setrlimit(Resource::RLIMIT_DATA, soft, hard);
    }
    rendered
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_rendered_or_its_fault_is_named_without_values() {
        let values = serde_json::json!({"app": {"key": "<hunter2>", "ports": [1, 2]}});
        for (text, expected) in [
            ("{{ app.key }}\n", Ok("<hunter2>\n")),
            ("{% for port in app.ports %}\n{{ port }}\n{% endfor %}\n", Ok("1\n2\n")),
            ("{{ app.absent | default(7) }}", Ok("7")),
            ("a\n{{ app.absent }}", Err("line 2: undefined value")),
            ("{{ app.key | int }}", Err("line 1: invalid operation")),
            ("{{ app.key * 500000 }}", Err("it has more than 4 MiB")),
        ] {
            let rendered = render_text(text, &values);
            assert_eq!(rendered.as_deref().map_err(String::as_str), expected, "{text}");
        }
    }
}
