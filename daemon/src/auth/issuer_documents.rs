//! Reads the discovery document and the keys of somebody who signs tokens (OpenID Connect
//! Discovery, section 4).

use jsonwebtoken::jwk::Jwk;
use reqwest::{RequestBuilder, StatusCode};
use serde::Deserialize;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tiebeamd_probe::http_client;
use tokio::sync::Mutex;

pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// The age at which the discovery document and the keys are read again.
pub(super) const MAX_AGE: Duration = Duration::from_secs(600);
/// A token with an unknown key makes the node read the keys again, but not more often than this.
pub(super) const KEYS_MIN_AGE: Duration = Duration::from_secs(10);

/// An issuer for workloads has no endpoints.
#[derive(Deserialize)]
pub(super) struct Discovery {
    issuer: String,
    #[serde(default)]
    pub authorization_endpoint: String,
    #[serde(default)]
    pub token_endpoint: String,
    jwks_uri: String,
    pub userinfo_endpoint: Option<String>,
}

/// A document of the provider, with the time at which it was read.
pub(super) type Cached<T> = Mutex<Option<(Instant, Arc<T>)>>;

pub(super) struct Documents {
    issuer: String,
    pub client: reqwest::Client,
    discovery: Cached<Discovery>,
}

/// A key of an unknown kind must not spoil the others.
pub(super) fn keys_of_set(set: &Value) -> Vec<Jwk> {
    set["keys"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|key| Jwk::deserialize(key).ok())
        .collect()
}

impl Documents {
    pub fn new(issuer: &str, authority: Option<&str>) -> Result<Documents, String> {
        let builder = http_client::client_builder(issuer, authority)?;
        let builder = builder.redirect(reqwest::redirect::Policy::none()).timeout(TIMEOUT);
        let client = builder.build().map_err(http_client::error_without_url)?;
        Ok(Documents { issuer: issuer.to_owned(), client, discovery: Cached::default() })
    }

    pub async fn read_keys(&self) -> Result<Vec<Jwk>, String> {
        let request = self.client.get(&self.discovery().await?.jwks_uri);
        Ok(keys_of_set(&document("the keys", request).await?))
    }

    pub async fn discovery(&self) -> Result<Arc<Discovery>, String> {
        let issuer = &self.issuer;
        let read = async {
            let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
            let found = document(&url, self.client.get(&url)).await?;
            let found = Discovery::deserialize(found).map_err(|why| format!("{url}: {why}"))?;
            if found.issuer != *issuer {
                return Err(format!("`issuer` is {issuer}, but {url} says {:?}", found.issuer));
            }
            Ok(found)
        };
        cached(&self.discovery, MAX_AGE, read).await
    }
}

/// Only one call reads the document at a time, because callers need no login.
pub(super) async fn cached<T>(
    cache: &Cached<T>,
    max_age: Duration,
    read: impl Future<Output = Result<T, String>>,
) -> Result<Arc<T>, String> {
    let locked = tokio::time::timeout(TIMEOUT, cache.lock()).await;
    let mut cache = locked.map_err(|_| "the provider has not answered an earlier request")?;
    if let Some((_, value)) = cache.as_ref().filter(|(at, _)| at.elapsed() < max_age) {
        return Ok(value.clone());
    }
    let value = Arc::new(read.await?);
    *cache = Some((Instant::now(), value.clone()));
    Ok(value)
}

pub(super) async fn document(what: &str, request: RequestBuilder) -> Result<Value, String> {
    match send(request).await {
        Ok((StatusCode::OK, answer)) if answer.is_object() => Ok(answer),
        Ok((status, _)) => {
            Err(format!("{what}: the answer is {status}, without a document in JSON"))
        }
        Err(why) => Err(format!("{what}: {why}")),
    }
}

/// An answer that is not JSON reads as null.
pub(super) async fn send(request: RequestBuilder) -> Result<(StatusCode, Value), String> {
    // Kubernetes answers 406 if its keys are requested as `application/json` alone.
    let request = request.header("accept", "application/json, application/jwk-set+json");
    let mut response = request.send().await.map_err(http_client::error_without_url)?;
    let mut body = zeroize::Zeroizing::new(Vec::new());
    while let Some(chunk) = response.chunk().await.map_err(http_client::error_without_url)? {
        body.extend_from_slice(&chunk);
        if body.len() > ANSWER_BYTES_MAX {
            return Err("the answer has more than 1 MiB".to_owned());
        }
    }
    Ok((response.status(), serde_json::from_slice(&body).unwrap_or_default()))
}
