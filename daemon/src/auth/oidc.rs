//! The client of an OpenID Connect provider, for the authorization code flow with PKCE.
//!
//! A node keeps no state for a login, so any node can finish it. The challenge also serves as
//! `state` and `nonce`.

use super::external_login::Denial;
use super::id_token::{self, Expected, Invalid};
use super::issuer_documents::{
    Cached, Discovery, Documents, KEYS_MIN_AGE, MAX_AGE, cached, document, send,
};
use crate::local::secret_wrapper::Secret;
use jsonwebtoken::jwk::Jwk;
use reqwest::{StatusCode, Url};
use serde_json::Value;
use tiebeam_jobs::shared::sign_on::OidcSettings;
use tiebeam_proto::json::one_or_many;
use tiebeam_proto::jwt::claim;

pub struct Person {
    pub subject: String,
    pub name: String,
    /// `None` if the provider has left the claim out, as some do for a person without groups.
    pub groups: Option<Vec<String>>,
}

pub struct Provider {
    pub settings: OidcSettings,
    pub revision: u64,
    secret: Secret<String>,
    documents: Documents,
    keys: Cached<Vec<Jwk>>,
}

impl Provider {
    pub fn new(
        settings: OidcSettings,
        revision: u64,
        secret: Secret<String>,
    ) -> Result<Provider, String> {
        let documents = Documents::new(&settings.issuer, settings.authority.as_deref())?;
        Ok(Provider { settings, revision, secret, documents, keys: Cached::default() })
    }

    /// The address at which the person logs in.
    pub async fn login_url(&self, challenge: &str, redirect_uri: &str) -> Result<String, String> {
        let endpoint = Url::parse(&self.documents.discovery().await?.authorization_endpoint).ok();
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
        let discovery = self.documents.discovery().await.map_err(Denial::Unavailable)?;
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("grant_type", "authorization_code")
            .append_pair("code", code)
            .append_pair("redirect_uri", redirect_uri)
            .append_pair("code_verifier", verifier)
            .finish();
        let tokens = self.redeem(&discovery, form).await?;
        let token = tokens["id_token"].as_str().unwrap_or_default();
        let nonce = tiebeam_proto::sign_on::challenge(verifier);
        let claims = self.validate(token, &nonce).await?;
        let OidcSettings { name_claim, groups_claim, .. } = &self.settings;
        let mut info = Value::Null;
        if let Some(endpoint) = &discovery.userinfo_endpoint
            && !is_withheld(&claims, groups_claim)
            && (claim(&claims, name_claim).is_none() || claim(&claims, groups_claim).is_none())
        {
            let access = tokens["access_token"].as_str().unwrap_or_default();
            let request = self.documents.client.get(endpoint).bearer_auth(access);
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
        let groups = find(groups_claim).ok().map(one_or_many);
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
        let request = self.documents.client.post(&discovery.token_endpoint);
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

    async fn validate(&self, token: &str, nonce: &str) -> Result<Value, Denial> {
        let OidcSettings { issuer, client_id, .. } = &self.settings;
        let expected = Expected { issuer, client_id, nonce };
        let mut result = Err(Invalid::Signature);
        for max_age in [MAX_AGE, KEYS_MIN_AGE] {
            if matches!(result, Err(Invalid::Signature)) {
                let keys = cached(&self.keys, max_age, self.documents.read_keys()).await;
                result = id_token::validate(token, &keys.map_err(Denial::Unavailable)?, &expected);
            }
        }
        result.map_err(|why| Denial::Refused(why.to_string()))
    }
}

pub fn missing_claim(name: &str) -> String {
    format!("the provider sends no claim `{name}` for you")
}

/// Whether the claim is left to another source, by section 5.6.2 of OpenID Connect Core.
fn is_withheld(claims: &Value, name: &str) -> bool {
    let top = name.strip_prefix('/').and_then(|pointer| pointer.split('/').next());
    claims["_claim_names"].get(top.unwrap_or(name)).is_some()
}
