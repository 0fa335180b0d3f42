//! Keeps `server.pem` up to date.
//!
//! A running server ignores a certificate that it cannot load, and then fails at its next start. So
//! PostgreSQL itself loads each certificate of the site before the file gets it.

use super::PostgresAgent;
use crate::{format_path_error, tls_check};
use std::time::{Duration, Instant};
use tiebeam_databases::agent_protocol::DesiredState;
use tiebeamd_store::durable_file;

/// The first line of `server.pem` while it has the site's certificate.
const SITE_MARK: &str = "# From databases.certificate and databases.key\n";
/// A check can also fail for a passing reason, such as a full disk.
const RETRY_AFTER: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct LastCheck {
    text: String,
    retry_at: Option<Instant>,
    pub error: Option<String>,
}

impl PostgresAgent {
    /// Returns whether the file changed. While the site's certificate is bad, the old one stays.
    pub(super) fn update_certificate(&mut self, input: &DesiredState) -> Result<bool, String> {
        let path = self.directory.root.join("server.pem");
        let found = std::fs::read_to_string(&path).ok();
        let is_of_site = |text: &String| text.starts_with(SITE_MARK);
        let kept =
            found.clone().filter(|it| !is_of_site(it) || input.settings.certificate.is_some());
        let wanted = input.certificate.as_ref().map(|pem| format!("{SITE_MARK}{pem}"));
        let text = match wanted.or_else(|| kept.clone().filter(is_of_site)) {
            Some(text) if self.accepts(&text) => Some(text),
            // Even the old file may be bad. A running server still has a good one in memory.
            Some(_) if self.server.running_pid().is_none() => {
                kept.filter(|it| !self.blocks_start(it))
            }
            Some(_) => kept,
            None => {
                self.certificate = LastCheck::default();
                kept
            }
        };
        let text = text.map_or_else(tls_check::self_signed, Ok)?;
        if found.as_ref() == Some(&text) {
            return Ok(false);
        }
        durable_file::replace_atomically(&path, text.as_bytes(), 0o600)
            .map_err(format_path_error("write", &path))?;
        Ok(true)
    }

    fn load(&self, pem: &str) -> Result<(), String> {
        tls_check::load_in_instance(&self.programs, &self.directory.root, pem, None)
    }

    fn accepts(&mut self, pem: &str) -> bool {
        let last = &self.certificate;
        if last.text != pem || last.retry_at.is_some_and(|at| at <= Instant::now()) {
            let error = self.load(pem).err();
            let retry_at = error.is_some().then(|| Instant::now() + RETRY_AFTER);
            self.certificate = LastCheck { text: pem.to_owned(), retry_at, error };
        }
        self.certificate.error.is_none()
    }

    /// The second check shows that the certificate is at fault, and not the check itself.
    fn blocks_start(&self, pem: &str) -> bool {
        self.load(pem).is_err() && tls_check::self_signed().and_then(|it| self.load(&it)).is_ok()
    }
}
