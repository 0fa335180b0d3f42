//! Which product gets a call, and which token goes with it.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method};
use hyper::body::Bytes;
use percent_encoding::percent_decode_str;
use serde_json::Value;

pub(super) const TXN: &str = "/v1/txn";
const KEYS: &str = "/v1/kv/";
const TOKEN: &str = "token";
const TOKEN_HEADERS: [&str; 2] = ["x-consul-token", "authorization"];
/// The headers that a node reads, beside the token.
const NODES_HEADERS: [&str; 5] = [
    "content-encoding",
    "tiebeam-reason",
    "user-agent",
    "x-consul-namespace",
    "x-consul-partition",
];
/// These say when to answer, and not what.
const TIMING: [&str; 4] = ["consistent", "index", "stale", "wait"];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Product {
    Tiebeam,
    Consul,
}

/// A caller's request, without its body and without any token of Tiebeam.
pub(super) struct Call {
    pub method: Method,
    pub path: String,
    query: Vec<(String, String)>,
    pub headers: HeaderMap,
    /// The caller's own login, as the header `Authorization`.
    pub own_login: Option<HeaderValue>,
}

/// Tiebeam's token in a header's value or a parameter.
fn own_token(text: &str) -> Option<String> {
    let (scheme, rest) = text.trim().split_once(' ').unwrap_or(("", text));
    let token = match scheme.eq_ignore_ascii_case("basic") {
        true => String::from_utf8(STANDARD.decode(rest.trim()).ok()?)
            .ok()?
            .split_once(':')?
            .1
            .to_owned(),
        false => rest.trim().to_owned(),
    };
    let is_own = token.starts_with("tba_")
        || token.starts_with("tb1.")
        || tiebeam_proto::jwt::is_jwt(&token);
    is_own.then_some(token)
}

fn field<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    map.as_object()?
        .iter()
        .find(|(own, it)| own.eq_ignore_ascii_case(name) && !it.is_null())
        .map(|it| it.1)
}

impl Call {
    pub fn new(Parts { method, uri, mut headers, .. }: Parts) -> Call {
        let mut own = None;
        let mut take = |text: &str| own_token(text).map(|it| own = Some(it)).is_some();
        for name in TOKEN_HEADERS {
            let found = headers
                .get_all(name)
                .iter()
                .filter(|it| take(&String::from_utf8_lossy(it.as_bytes())));
            if found.count() > 0 {
                headers.remove(name);
            }
        }
        let query = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()).into_owned();
        let query = query.filter(|(name, value)| name != TOKEN || !take(value)).collect();
        let header = |token| {
            HeaderValue::try_from(format!("Bearer {token}")).unwrap_or(HeaderValue::from_static(""))
        };
        Call { method, path: uri.path().to_owned(), query, headers, own_login: own.map(header) }
    }

    pub fn has(&self, name: &str) -> bool {
        self.query.iter().any(|(own, _)| own == name)
    }

    pub fn text(&self, name: &str) -> Option<&str> {
        self.query.iter().find(|(own, value)| own == name && !value.is_empty()).map(|it| &*it.1)
    }

    fn key(&self) -> Option<String> {
        let key = percent_decode_str(self.path.strip_prefix(KEYS)?).decode_utf8_lossy();
        Some(key.trim_start_matches('/').to_owned())
    }

    /// The path and the query, with other parameters in place of those `without`.
    pub fn target(&self, without: &[&str], with: &[(&str, &str)]) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(self.query.iter().filter(|it| !without.contains(&&*it.0)));
        match query.extend_pairs(with).finish() {
            none if none.is_empty() => self.path.clone(),
            query => format!("{}?{query}", self.path),
        }
    }

    /// A read gets only the `timing` that the agent chooses.
    pub fn for_node(
        &self,
        timing: &[(&str, &str)],
        login: Option<HeaderValue>,
        body: Bytes,
    ) -> Option<http::Request<Bytes>> {
        let without = if self.method == Method::GET {
            &[TOKEN, "index", "stale", "wait"][..]
        } else {
            &[TOKEN]
        };
        let mut request =
            http::Request::builder().method(&self.method).uri(self.target(without, timing));
        for (name, value) in
            NODES_HEADERS.into_iter().filter_map(|it| Some((it, self.headers.get(it)?)))
        {
            request = request.header(name, value);
        }
        if let Some(mut login) = login {
            login.set_sensitive(true);
            request = request.header(AUTHORIZATION, login);
        }
        request.body(body).ok()
    }

    /// The name of this read's entry, if the cache may have one.
    pub fn cache_key(&self) -> Option<String> {
        let subject = self
            .key()
            .map(|it| format!("kv/{it}"))
            .or((self.path == "/v1/agent/self").then(|| self.path.clone()));
        let query = self.query.iter().filter(|it| it.0 != TOKEN && !TIMING.contains(&&*it.0));
        let mut query = Vec::from_iter(query.map(|(name, value)| match &**name {
            "keys" | "raw" | "recurse" => (name, ""),
            _ => (name, &**value),
        }));
        query.sort_unstable();
        serde_json::to_string(&(subject.filter(|_| self.own_login.is_none())?, query)).ok()
    }

    /// Where the call goes while Consul keeps its sessions, and the keys below `keep`.
    ///
    /// # Errors
    /// It would need both products.
    pub fn product(&self, keep: &[String], body: &[u8]) -> Result<Product, &'static str> {
        let of_key =
            |key: &str| match keep.iter().any(|it| key.trim_start_matches('/').starts_with(it)) {
                true => Product::Consul,
                false => Product::Tiebeam,
            };
        if self.path == TXN {
            let steps = serde_json::from_slice::<Vec<Value>>(body)
                .map_err(|_| "a transaction is a list in JSON")?;
            let key = |step| {
                Some(field(field(step, "kv")?, "key").and_then(Value::as_str).unwrap_or_default())
            };
            let mut products = steps.iter().map(|step| key(step).map_or(Product::Consul, of_key));
            let first = products.next().unwrap_or(Product::Consul);
            let mixed = "this transaction needs both Consul and Tiebeam: split it, or add its \
                         keys to --keep of tiebeam agent";
            return products.all(|it| it == first).then_some(first).ok_or(mixed);
        }
        // People leave out the final slash of a folder.
        let end = if self.has("recurse") || self.has("keys") { "/" } else { "" };
        match self.key().map_or(Product::Consul, |key| of_key(&(key + end))) {
            Product::Tiebeam if self.has("acquire") || self.has("release") => {
                Err("sessions are in Consul: add this key's prefix to --keep of tiebeam agent")
            }
            product => Ok(product),
        }
    }
}
