//! The client of an OpenID Connect provider, for the authorization code flow with PKCE.
//!
//! A node keeps no state for a login, so any node can finish it. The challenge also serves as
//! `state` and `nonce`.

use super::external_login::Denial;
use super::id_token::{self, Expected, Invalid};
use crate::local::secret_wrapper::Secret;
use jsonwebtoken::jwk::Jwk;
use reqwest::{RequestBuilder, StatusCode, Url};
use serde::Deserialize;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tiebeam_jobs::shared::sign_on::OidcSettings;
use tiebeamd_probe::http_client;
use tokio::sync::Mutex;

const TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// The age at which the discovery document and the keys are read again.
const MAX_AGE: Duration = Duration::from_secs(600);
/// A token with an unknown key makes the node read the keys again, but not more often than this.
const KEYS_MIN_AGE: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    userinfo_endpoint: Option<String>,
}

pub struct Person {
    pub subject: String,
    pub name: String,
    /// `None` if the provider has left the claim out, as some do for a person without groups.
    pub groups: Option<Vec<String>>,
}

/// A document of the provider, with the time at which it was read.
type Cached<T> = Mutex<Option<(Instant, Arc<T>)>>;

pub struct Provider {
    pub settings: OidcSettings,
    pub revision: u64,
    secret: Secret<String>,
    client: reqwest::Client,
    discovery: Cached<Discovery>,
    keys: Cached<Vec<Jwk>>,
}

impl Provider {
    pub fn new(
        settings: OidcSettings,
        revision: u64,
        secret: Secret<String>,
    ) -> Result<Provider, String> {
        let builder = http_client::client_builder(&settings.issuer, settings.authority.as_deref())?;
        let builder = builder.redirect(reqwest::redirect::Policy::none()).timeout(TIMEOUT);
        let client = builder.build().map_err(http_client::error_without_url)?;
        let (discovery, keys) = Default::default();
        Ok(Provider { settings, revision, secret, client, discovery, keys })
    }

    /// The address at which the person logs in.
    pub async fn login_url(&self, challenge: &str, redirect_uri: &str) -> Result<String, String> {
        let endpoint = Url::parse(&self.discovery().await?.authorization_endpoint).ok();
        let endpoint = endpoint.filter(|url| url.scheme() == "https");
        let mut url = endpoint.ok_or("`authorization_endpoint` is no https URL")?;
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", self.settings.client_id.as_str()),
            ("redirect_uri", redirect_uri),
            ("scope", self.settings.scopes.join(" ").as_str()),
            ("state", challenge),
            ("nonce", challenge),
            ("code_challenge", challenge),
            ("code_challenge_method", "S256"),
        ]);
        Ok(url.into())
    }

    pub async fn log_in(
        &self,
        code: &str,
        verifier: &str,
        redirect_uri: &str,
    ) -> Result<Person, Denial> {
        let discovery = self.discovery().await.map_err(Denial::Unavailable)?;
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("grant_type", "authorization_code")
            .append_pair("code", code)
            .append_pair("redirect_uri", redirect_uri)
            .append_pair("code_verifier", verifier)
            .finish();
        let tokens = self.redeem(&discovery, form).await?;
        let token = tokens["id_token"].as_str().unwrap_or_default();
        let nonce = tiebeam_proto::sign_on::challenge(verifier);
        let claims = self.validate(&discovery, token, &nonce).await?;
        let OidcSettings { name_claim, groups_claim, .. } = &self.settings;
        let mut info = Value::Null;
        if let Some(endpoint) = &discovery.userinfo_endpoint
            && !is_withheld(&claims, groups_claim)
            && (claim(&claims, name_claim).is_none() || claim(&claims, groups_claim).is_none())
        {
            let access = tokens["access_token"].as_str().unwrap_or_default();
            let request = self.client.get(endpoint).bearer_auth(access);
            info = document("userinfo", request).await.map_err(Denial::Unavailable)?;
            if info["sub"] != claims["sub"] {
                return Err(self.denial(
                    &claims,
                    &Value::Null,
                    "`userinfo` describes somebody else".to_owned(),
                ));
            }
        }
        self.person(&claims, &info).map_err(|why| self.denial(&claims, &info, why))
    }

    fn denial(&self, claims: &Value, info: &Value, why: String) -> Denial {
        let name = [claims, info].into_iter().find_map(|it| claim(it, &self.settings.name_claim));
        let user = name.and_then(Value::as_str).unwrap_or_default().to_ascii_lowercase();
        Denial::Explained { user, why }
    }

    fn person(&self, claims: &Value, info: &Value) -> Result<Person, String> {
        let OidcSettings { issuer, name_claim, groups_claim, .. } = &self.settings;
        if is_withheld(claims, groups_claim) || is_withheld(info, groups_claim) {
            let remedy = "Make it send only the groups or roles of this application";
            return Err(format!(
                "the provider has left out your groups, as they are too many. {remedy}"
            ));
        }
        let find = |name: &str| {
            claim(claims, name).or(claim(info, name)).ok_or_else(|| missing_claim(name))
        };
        // Cognito sends a string, and Entra nothing.
        let is_unverified = find("email_verified").is_ok_and(|it| it != true && it != "true");
        if is_unverified && (name_claim == "email" || groups_claim == "email") {
            return Err("the provider has not verified your mail address".to_owned());
        }
        let groups = find(groups_claim).ok();
        let groups = groups.map(|it| it.as_array().map_or(std::slice::from_ref(it), |list| list));
        let text = |value: &Value| value.as_str().map_or(value.to_string(), str::to_owned);
        Ok(Person {
            subject: format!("{issuer} {}", text(&claims["sub"])),
            name: text(find(name_claim)?).to_ascii_lowercase(),
            groups: groups.map(|groups| groups.iter().map(text).collect()),
        })
    }

    async fn redeem(&self, discovery: &Discovery, form: String) -> Result<Value, Denial> {
        // RFC 6749, section 2.3.1, has both parts form-encoded inside Basic authentication.
        let encode =
            |text: &str| String::from_iter(form_urlencoded::byte_serialize(text.as_bytes()));
        let request = self.client.post(&discovery.token_endpoint);
        let request = request
            .basic_auth(encode(&self.settings.client_id), Some(encode(self.secret.expose())))
            .header("content-type", "application/x-www-form-urlencoded")
            .body(form);
        let failed = |why| Denial::Unavailable(format!("the token endpoint: {why}"));
        let (status, answer) = send(request).await.map_err(failed)?;
        match (status, answer["error"].as_str()) {
            (StatusCode::OK, None) => Ok(answer),
            (StatusCode::UNAUTHORIZED, _) | (_, Some("invalid_client" | "unauthorized_client")) => {
                Err(failed("`client_id` or `client_secret` is refused".to_owned()))
            }
            (_, Some(error)) if !status.is_server_error() => {
                let error = tiebeam_proto::error::shown(error);
                Err(Denial::Refused(format!("the provider refuses the code: {error}")))
            }
            _ => Err(failed(format!("it answers {status}"))),
        }
    }

    async fn validate(
        &self,
        discovery: &Discovery,
        token: &str,
        nonce: &str,
    ) -> Result<Value, Denial> {
        let OidcSettings { issuer, client_id, .. } = &self.settings;
        let expected = Expected { issuer, client_id, nonce };
        let mut result = Err(Invalid::Signature);
        for max_age in [MAX_AGE, KEYS_MIN_AGE] {
            if matches!(result, Err(Invalid::Signature)) {
                let keys = cached(&self.keys, max_age, self.read_keys(discovery)).await;
                result = id_token::validate(token, &keys.map_err(Denial::Unavailable)?, &expected);
            }
        }
        result.map_err(|why| Denial::Refused(why.to_string()))
    }

    /// A key of an unknown kind must not spoil the others.
    async fn read_keys(&self, discovery: &Discovery) -> Result<Vec<Jwk>, String> {
        let set = document("the keys", self.client.get(&discovery.jwks_uri)).await?;
        let keys = set["keys"].as_array().into_iter().flatten();
        Ok(keys.filter_map(|key| Jwk::deserialize(key).ok()).collect())
    }

    async fn discovery(&self) -> Result<Arc<Discovery>, String> {
        let issuer = &self.settings.issuer;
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
async fn cached<T>(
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

pub fn missing_claim(name: &str) -> String {
    format!("the provider sends no claim `{name}` for you")
}

/// Whether the claim is left to another source, by section 5.6.2 of OpenID Connect Core.
fn is_withheld(claims: &Value, name: &str) -> bool {
    let top = name.strip_prefix('/').and_then(|pointer| pointer.split('/').next());
    claims["_claim_names"].get(top.unwrap_or(name)).is_some()
}

fn claim<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    let found = if name.starts_with('/') { claims.pointer(name) } else { claims.get(name) };
    found.filter(|value| !value.is_null())
}

async fn document(what: &str, request: RequestBuilder) -> Result<Value, String> {
    match send(request).await {
        Ok((StatusCode::OK, answer)) if answer.is_object() => Ok(answer),
        Ok((status, _)) => {
            Err(format!("{what}: the answer is {status}, without a document in JSON"))
        }
        Err(why) => Err(format!("{what}: {why}")),
    }
}

/// An answer that is not JSON reads as null.
async fn send(request: RequestBuilder) -> Result<(StatusCode, Value), String> {
    let request = request.header("accept", "application/json");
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
