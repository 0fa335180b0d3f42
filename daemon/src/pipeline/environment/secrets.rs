//! Gives jobs the operations that need secret keys: hashing passwords, encrypting and deriving
//! secrets, and checking certificates. Job code never sees a key itself.

use super::DaemonJobEnvironment;
use crate::background::certificates::served_certificate;
use crate::local::secret_wrapper::Secret;
use crate::pipeline::node_command_dispatch::log_internal_error;
use async_trait::async_trait;
use serde_json::Value;
use std::sync::Arc;
use tiebeam_core::ConfigPath;
use tiebeam_jobs::JobError;
use tiebeam_jobs::framework::environment::{
    CertificateCheck, DerivedSecret, SealedSecret, Secrets, ValidChain,
};
use tiebeam_jobs::framework::rotation::Rotation;
use tiebeam_proto::canonical;

#[async_trait]
impl Secrets for DaemonJobEnvironment {
    fn rotation(&self) -> Result<&dyn Rotation, JobError> {
        Ok(self)
    }

    async fn hash_password(&self, password: String) -> Result<String, JobError> {
        let password = Arc::new(Secret::new(password));
        let hashed = self.engine.auth.password_service().hash(password).await;
        hashed.map_err(|error| JobError::Failed(error.to_string()))
    }

    fn check_precomputed_hash(&self, hash: &str) -> Result<(), JobError> {
        crate::auth::check_imported_hash(hash).map_err(|error| JobError::Failed(error.to_string()))
    }

    fn seal(&self, path: &ConfigPath, value: &Value) -> Result<SealedSecret, JobError> {
        let plain = zeroize::Zeroizing::new(canonical::to_vec(value));
        let keys = &self.engine.keys.cluster;
        // The canonical form would turn `1.0` into `1`.
        let typed = zeroize::Zeroizing::new(value.to_string());
        let text = keys
            .seal(typed.as_bytes())
            .map_err(|error| log_internal_error("seal a secret", &error))?;
        let digest = keys
            .secret_commitment(&self.facts.nonce, path.as_str(), &plain)
            .map_err(|error| log_internal_error("commit to a secret", &error))?;
        Ok(SealedSecret { text, digest })
    }

    fn derive(&self, purpose: &str, subject: &str) -> DerivedSecret {
        let keys = &self.engine.keys.cluster;
        let nonce = self.facts.nonce.clone();
        let secret = keys.derive_one_time_secret(purpose, subject, &nonce);
        let hash = secret.map(|secret| crate::local::keys::hash_one_time_secret(secret.expose()));
        DerivedSecret { hash: hash.unwrap_or_default(), nonce }
    }

    fn derive_secret_plaintext(&self, purpose: &str, subject: &str) -> Result<String, JobError> {
        let keys = &self.engine.keys.cluster;
        let secret = keys.derive_one_time_secret(purpose, subject, &self.facts.nonce);
        Ok(secret.map_err(|error| log_internal_error("derive a secret", &error))?.expose().clone())
    }

    fn open(&self, sealed: &str) -> Result<Value, JobError> {
        let plain = self.engine.keys.cluster.open(sealed);
        let plain = plain.map_err(|error| log_internal_error("open a secret", &error))?;
        serde_json::from_slice(plain.expose()).map_err(|_| JobError::failed("a secret is damaged"))
    }

    fn is_ciphertext_of(&self, sealed: &str, value: &Value) -> bool {
        let plain = |value: &Value| zeroize::Zeroizing::new(canonical::to_vec(value));
        let old = self.engine.keys.cluster.open(sealed).ok();
        let old = old.and_then(|old| serde_json::from_slice(old.expose()).ok());
        old.is_some_and(|old| plain(&old) == plain(value))
    }

    fn check_certificate(&self, offer: &CertificateCheck) -> Result<ValidChain, JobError> {
        served_certificate::validate_certificate(&self.engine, offer)
    }

    fn certificates(&self) -> Value {
        served_certificate::describe_certificates(&self.engine)
    }

    fn ca_fingerprint(&self) -> Result<String, JobError> {
        let found = served_certificate::Certificates::read(&self.engine).authority;
        let found = found.map(|it| it.fingerprint.trim_start_matches("sha256:").to_owned());
        found.ok_or_else(|| JobError::failed("the CA certificate cannot be read"))
    }
}
