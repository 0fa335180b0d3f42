//! The route table, which drives both request handling and the OpenAPI document.

use super::{PREFIX, V2_PREFIX};
use http::header::ACCEPT;
use http::request::Parts;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tiebeam_proto::RpcError;

/// A route of `/api/v1`.
pub struct ApiV1Route {
    /// The path below the prefix; a `{name}` at its end takes the rest of a request's path.
    pub path: &'static str,
    /// The title of the route's HTML page.
    pub summary: &'static str,
    pub source: ApiRouteAction,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ApiRouteAction {
    /// Runs the job `device_status` with these devices and checks, in addition to those in the
    /// query string. `{}` is replaced by the rest of the request path.
    Status { devices: &'static str, checks: &'static str },
    /// Runs the job `device_status`. The end of the URL path is taken as the name of a device
    /// health check or, if there is no such check, as the name of a device.
    CheckOrDevice,
    /// Runs the job `device_list` with this value of `by`.
    List(&'static str),
    /// GET calls `job_info`, and DELETE calls `job_cancel`.
    Job,
    /// A POST that starts a job. Holds the name and description of each mandatory query parameter.
    Start(&'static [(&'static str, &'static str)]),
    /// A POST whose body is a webhook of Alertmanager.
    Alerts,
    /// Calls `values` for the rest of the request path.
    Value,
    /// The OpenAPI document of this table.
    OpenApi,
}

const fn route(path: &'static str, summary: &'static str, source: ApiRouteAction) -> ApiV1Route {
    ApiV1Route { path, summary, source }
}

const fn device_status_route_action(checks: &'static str) -> ApiRouteAction {
    ApiRouteAction::Status { devices: "", checks }
}

/// All routes. The first route also handles a request for `/api/v1` itself.
pub static ROUTES: [ApiV1Route; 19] = [
    route("/status", "Devices", device_status_route_action("")),
    route("/status/cmd/uptime", "One check", device_status_route_action("uptime")),
    route("/status/cmd/df", "Free space in GiB", device_status_route_action("df")),
    route("/status/cmd/df/{path}", "Free space in GiB", device_status_route_action("df:/{}")),
    route("/status/{name}", "One check, or one device", ApiRouteAction::CheckOrDevice),
    route("/status-{check}", "One check", device_status_route_action("{}")),
    route("/df", "Free space in GiB", device_status_route_action("df")),
    route("/df/{path}", "Free space in GiB", device_status_route_action("df:/{}")),
    route(
        "/hostinfo",
        "Facts of a device",
        device_status_route_action("all,health,boot,uptime,load,users,jobs"),
    ),
    route(
        "/sinfo",
        "Devices that Slurm has a reason for",
        ApiRouteAction::Status { devices: "group:sinfo", checks: "state,slurm,reason,since" },
    ),
    route("/group-list", "Groups", ApiRouteAction::List("group")),
    route("/checks", "Checks", ApiRouteAction::List("check")),
    route("/jobs/{id}", "One job", ApiRouteAction::Job),
    route(
        "/jobs",
        "Start a task",
        ApiRouteAction::Start(&[("tc_worker_id", "a device"), ("task_name", TASKS)]),
    ),
    route(
        "/reboot",
        "Reboot devices",
        ApiRouteAction::Start(&[("h", "names, ranges, label=value")]),
    ),
    route(
        "/advice",
        "Follow advice",
        ApiRouteAction::Start(&[("h", "a device"), ("rule", "the advice that its row showed")]),
    ),
    route("/alerts", "Start a job for each firing alert", ApiRouteAction::Alerts),
    route("/values/{path}", "One value of the configuration", ApiRouteAction::Value),
    route("/openapi.json", "These routes", ApiRouteAction::OpenApi),
];

const TASKS: &str = "ping, status, reboot, reimage, ipmi_on, _off, _cycle, _reset, _list, loan, \
    return, or a program";

/// The query parameters of every POST.
const POST_PARAMETERS: [(&str, &str); 5] = [
    PARAMETERS[0],
    ("reason", "for the record"),
    ("request_id", "makes a retry safe"),
    ("drain", "true drains a machine before its reboot"),
    ("resume", "true returns it to service afterwards"),
];

/// The optional query parameters. The order matters, because `ApiV1Route::optional_params` gives
/// each route a prefix of this list.
const PARAMETERS: [(&str, &str); 9] = [
    ("format", "json, text or html; wins over Accept"),
    ("sort", "a column; descending behind a `-`"),
    ("checks", "checks, with commas between them"),
    ("max_age_s", "seconds for which an earlier probe's result is reused"),
    ("timeout_s", "seconds for the whole probe"),
    ("devices", "names, ranges, label=value, with commas between them"),
    ("h", "short for devices"),
    ("groups", "groups, with commas between them"),
    ("g", "short for groups"),
];

impl ApiV1Route {
    /// Finds the route for a path, and the value of its placeholder.
    pub fn find(path: &str) -> Result<(&'static ApiV1Route, String), RpcError> {
        let path = path
            .strip_prefix(PREFIX)
            .or(path.strip_prefix(V2_PREFIX))
            .unwrap_or(path)
            .trim_end_matches('/');
        let rest = |route: &ApiV1Route| match route.path.split_once('{') {
            Some((fixed, _)) => path.strip_prefix(fixed).filter(|rest| !rest.is_empty()),
            None => (route.path == path || path.is_empty()).then_some(""),
        };
        let found = ROUTES.iter().find_map(|route| Some((route, rest(route)?)));
        let known = ROUTES.iter().map(|route| route.path);
        let (route, rest) = found.ok_or_else(|| RpcError::no_such("path", "route", path, known))?;
        Ok((route, percent_decode_str(rest).decode_utf8_lossy().into_owned()))
    }

    /// The value of the route's `Allow` header.
    pub fn allowed_methods(&self) -> &'static str {
        match self.source {
            ApiRouteAction::Start(_) | ApiRouteAction::Alerts => "POST, OPTIONS",
            ApiRouteAction::Job => "GET, HEAD, DELETE, OPTIONS",
            _ => "GET, HEAD, OPTIONS",
        }
    }

    /// The names and meanings of the query's mandatory parameters.
    pub fn required_params(&self) -> &'static [(&'static str, &'static str)] {
        if let ApiRouteAction::Start(own) = self.source { own } else { &[] }
    }

    /// The names and meanings of the query's optional parameters.
    pub fn optional_params(&self) -> &'static [(&'static str, &'static str)] {
        match self.source {
            ApiRouteAction::Status { devices: "", .. } | ApiRouteAction::CheckOrDevice => {
                &PARAMETERS
            }
            ApiRouteAction::Status { .. } => &PARAMETERS[..5],
            ApiRouteAction::List(_) => &PARAMETERS[..2],
            ApiRouteAction::Job => &PARAMETERS[..1],
            ApiRouteAction::Start(_) if self.path == "/advice" => &POST_PARAMETERS[..3],
            ApiRouteAction::Start(_) => &POST_PARAMETERS,
            ApiRouteAction::Alerts => &super::alerts::PARAMETERS,
            ApiRouteAction::Value => &super::value_route::FLAGS,
            ApiRouteAction::OpenApi => &[],
        }
    }

    /// Validates the query. Unknown parameters are rejected, so that a misspelt filter does not
    /// select all devices.
    pub fn validate_query(&self, query: &ParsedApiQueryString) -> Result<(), RpcError> {
        let known: Vec<&str> = self
            .required_params()
            .iter()
            .chain(self.optional_params())
            .map(|(name, _)| *name)
            .collect();
        for (name, value) in &query.pairs {
            if !known.contains(&name.as_str()) {
                let error = RpcError::invalid(name, "this route has no such parameter");
                return Err(error.hint(format!("its parameters are [{}]", known.join(", "))));
            }
            if value.trim_matches([',', ' ']).is_empty() && self.source != ApiRouteAction::Value {
                return Err(RpcError::invalid(name, "give a value, or leave the parameter out"));
            }
            if name == "format" && ApiResponseFormat::from_name(value).is_none() {
                return Err(RpcError::invalid(name, "give json, text or html"));
            }
        }
        if self.path == "/hostinfo" && !query.has_device_filter() {
            return Err(RpcError::invalid("h", "name a device"));
        }
        match self.required_params().iter().find(|(name, _)| query.values(&[name]).count() != 1) {
            Some((name, about)) => Err(RpcError::invalid(name, format!("give this once: {about}"))),
            None => Ok(()),
        }
    }
}

/// The format of a response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ApiResponseFormat {
    Json,
    Text,
    Html,
}

impl ApiResponseFormat {
    fn from_name(name: &str) -> Option<ApiResponseFormat> {
        match name {
            "json" | "application/json" => Some(ApiResponseFormat::Json),
            "text" | "text/plain" => Some(ApiResponseFormat::Text),
            "html" | "text/html" => Some(ApiResponseFormat::Html),
            _ => None,
        }
    }

    /// The format with the highest quality in an `Accept` header. The first one wins a tie.
    fn from_accept(accept: &str) -> Option<ApiResponseFormat> {
        let offers = accept.split(',').filter_map(|offer| {
            let mut words = offer.split(';').map(str::trim);
            let format = ApiResponseFormat::from_name(words.next()?)?;
            let quality = words.find_map(|word| word.strip_prefix("q=")?.parse::<f32>().ok());
            Some((format, quality.unwrap_or(1.0))).filter(|(_, quality)| *quality > 0.0)
        });
        offers.min_by(|a, b| b.1.total_cmp(&a.1)).map(|(format, _)| format)
    }
}

pub struct ParsedApiQueryString {
    /// Names and values, decoded.
    pub pairs: Vec<(String, String)>,
    /// The requested response format.
    pub format: ApiResponseFormat,
}

impl ParsedApiQueryString {
    /// Reads the query and `Accept`.
    pub fn from_request(parts: &Parts) -> ParsedApiQueryString {
        let pairs = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes());
        let query = ParsedApiQueryString {
            pairs: pairs.into_owned().collect(),
            format: ApiResponseFormat::Json,
        };
        let accept = parts.headers.get(ACCEPT).and_then(|accept| accept.to_str().ok());
        let named = query.values(&["format"]).find_map(ApiResponseFormat::from_name);
        let format =
            named.or(accept.and_then(ApiResponseFormat::from_accept)).unwrap_or(query.format);
        ParsedApiQueryString { format, ..query }
    }

    /// The values of the parameters with these names.
    pub fn values<'a>(&'a self, names: &'a [&str]) -> impl Iterator<Item = &'a str> {
        let named = self.pairs.iter().filter(|(name, _)| names.contains(&name.as_str()));
        named.map(|(_, value)| value.as_str())
    }

    /// The last value given for the query parameter `name`.
    pub fn last_value(&self, name: &str) -> Option<&str> {
        self.pairs.iter().rfind(|(own, _)| own == name).map(|(_, value)| value.as_str())
    }

    /// Whether the query string selects devices or device groups.
    pub fn has_device_filter(&self) -> bool {
        self.values(&["h", "devices", "g", "groups"]).next().is_some()
    }

    /// Builds the parameters of the job `device_status` by combining the route's devices and checks
    /// with those in the query string.
    pub fn device_status_params(&self, devices: &str, checks: &str) -> Value {
        let groups = self.values(&["groups", "g"]).flat_map(|list| list.split(',')).map(str::trim);
        let groups = groups.map(|g| if g == "all" { g.to_owned() } else { format!("group:{g}") });
        let named = self.values(&["devices", "h"]).chain([devices]).filter(|list| !list.is_empty());
        let devices: Vec<String> = named.map(str::to_owned).chain(groups).collect();
        json!({
            "devices": (!devices.is_empty()).then_some(devices),
            "checks": Vec::from_iter([checks].into_iter().chain(self.values(&["checks"]))),
            "max_age_s": self.values(&["max_age_s"]).last(),
            "timeout_s": self.values(&["timeout_s"]).last(),
        })
    }
}
