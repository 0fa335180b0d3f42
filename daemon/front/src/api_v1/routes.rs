//! The one table of routes, from which requests are answered and the OpenAPI document is made.

use super::{PREFIX, SECOND_PREFIX};
use http::header::ACCEPT;
use http::request::Parts;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tiebeam_proto::RpcError;

/// One route.
pub struct Route {
    /// The path below the prefix; a `{name}` at its end takes the rest of a request's path.
    pub path: &'static str,
    /// The title of its page.
    pub summary: &'static str,
    pub source: Source,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// `device_status` with these beside the query's; `{}` is the rest of the path.
    Status { devices: &'static str, checks: &'static str },
    /// `device_status` of a check if there is one of this name, else of a device.
    CheckOrDevice,
    /// `device_list`.
    Groups,
    /// `job_info`; DELETE is `job_cancel`.
    Job,
    /// A POST that starts a job; with the parameters that say which, all of them mandatory.
    Start(&'static [(&'static str, &'static str)]),
    /// This table.
    OpenApi,
}

const fn route(path: &'static str, summary: &'static str, source: Source) -> Route {
    Route { path, summary, source }
}

const fn checks(checks: &'static str) -> Source {
    Source::Status { devices: "", checks }
}

/// Every route; the first one also answers at the prefix itself.
pub static ROUTES: [Route; 16] = [
    route("/status", "Devices", checks("")),
    route("/status/cmd/uptime", "One check", checks("uptime")),
    route("/status/cmd/df", "Free space in GiB", checks("df")),
    route("/status/cmd/df/{path}", "Free space in GiB", checks("df:/{}")),
    route("/status/{name}", "One check, or one device", Source::CheckOrDevice),
    route("/status-{check}", "One check", checks("{}")),
    route("/df", "Free space in GiB", checks("df")),
    route("/df/{path}", "Free space in GiB", checks("df:/{}")),
    route("/hostinfo", "Facts of a device", checks("all,health,boot,uptime,load,users,jobs")),
    route(
        "/sinfo",
        "Devices that Slurm has a reason for",
        Source::Status { devices: "group:sinfo", checks: "state,slurm,reason,since" },
    ),
    route("/group-list", "Groups", Source::Groups),
    route("/jobs/{id}", "One job", Source::Job),
    route(
        "/jobs",
        "Start a task",
        Source::Start(&[("tc_worker_id", "a device"), ("task_name", TASKS)]),
    ),
    route("/reboot", "Reboot devices", Source::Start(&[("h", "names, ranges, label=value")])),
    route(
        "/advice",
        "Follow advice",
        Source::Start(&[("h", "a device"), ("rule", "the advice that its row showed")]),
    ),
    route("/openapi.json", "These routes", Source::OpenApi),
];

const TASKS: &str =
    "ping, status, reboot, ipmi_on, _off, _cycle, _reset, _list, loan, return, or a program";

/// The query parameters of every POST.
const OF_STARTS: [(&str, &str); 3] =
    [PARAMETERS[0], ("reason", "for the record"), ("request_id", "makes a retry safe")];

/// The parameters of a query. A route takes the first few of them.
const PARAMETERS: [(&str, &str); 9] = [
    ("format", "json, text or html; wins over Accept"),
    ("sort", "a column; descending behind a `-`"),
    ("checks", "checks, with commas between them"),
    ("max_age_s", "seconds for which an earlier look counts"),
    ("timeout_s", "seconds for the whole look"),
    ("devices", "names, ranges, label=value, with commas between them"),
    ("h", "short for devices"),
    ("groups", "groups, with commas between them"),
    ("g", "short for groups"),
];

impl Route {
    /// The route of a path, and what stands for its placeholder.
    pub fn find(path: &str) -> Result<(&'static Route, String), RpcError> {
        let path = path
            .strip_prefix(PREFIX)
            .or(path.strip_prefix(SECOND_PREFIX))
            .unwrap_or(path)
            .trim_end_matches('/');
        let rest = |route: &Route| match route.path.split_once('{') {
            Some((fixed, _)) => path.strip_prefix(fixed).filter(|rest| !rest.is_empty()),
            None => (route.path == path || path.is_empty()).then_some(""),
        };
        let found = ROUTES.iter().find_map(|route| Some((route, rest(route)?)));
        let known = ROUTES.iter().map(|route| route.path);
        let (route, rest) = found.ok_or_else(|| RpcError::no_such("path", "route", path, known))?;
        Ok((route, percent_decode_str(rest).decode_utf8_lossy().into_owned()))
    }

    /// As the `Allow` header names them.
    pub fn methods(&self) -> &'static str {
        match self.source {
            Source::Start(_) => "POST, OPTIONS",
            Source::Job => "GET, HEAD, DELETE, OPTIONS",
            _ => "GET, HEAD, OPTIONS",
        }
    }

    /// The names and meanings of the query's mandatory parameters.
    pub fn mandatory(&self) -> &'static [(&'static str, &'static str)] {
        if let Source::Start(own) = self.source { own } else { &[] }
    }

    /// The same of the optional ones.
    pub fn parameters(&self) -> &'static [(&'static str, &'static str)] {
        match self.source {
            Source::Status { devices: "", .. } | Source::CheckOrDevice => &PARAMETERS,
            Source::Status { .. } => &PARAMETERS[..5],
            Source::Groups => &PARAMETERS[..2],
            Source::Job => &PARAMETERS[..1],
            Source::Start(_) => &OF_STARTS,
            Source::OpenApi => &[],
        }
    }

    /// Refuses a parameter that the route would not look at: a misspelt filter must not show all.
    pub fn check(&self, query: &Query) -> Result<(), RpcError> {
        let known: Vec<&str> =
            self.mandatory().iter().chain(self.parameters()).map(|(name, _)| *name).collect();
        for (name, value) in &query.pairs {
            if !known.contains(&name.as_str()) {
                let error = RpcError::invalid(name, "this route has no such parameter");
                return Err(error.hint(format!("its parameters are [{}]", known.join(", "))));
            }
            if value.trim_matches([',', ' ']).is_empty() {
                return Err(RpcError::invalid(name, "give a value, or leave the parameter out"));
            }
            if name == "format" && Format::named(value).is_none() {
                return Err(RpcError::invalid(name, "give json, text or html"));
            }
        }
        if self.path == "/hostinfo" && !query.names_devices() {
            return Err(RpcError::invalid("h", "name a device"));
        }
        match self.mandatory().iter().find(|(name, _)| query.values(&[name]).count() != 1) {
            Some((name, about)) => Err(RpcError::invalid(name, format!("give this once: {about}"))),
            None => Ok(()),
        }
    }
}

/// The form of an answer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Json,
    Text,
    Html,
}

impl Format {
    fn named(name: &str) -> Option<Format> {
        match name {
            "json" | "application/json" => Some(Format::Json),
            "text" | "text/plain" => Some(Format::Text),
            "html" | "text/html" => Some(Format::Html),
            _ => None,
        }
    }

    /// The form with the highest quality; of equal ones, the first.
    fn accepted(accept: &str) -> Option<Format> {
        let offers = accept.split(',').filter_map(|offer| {
            let mut words = offer.split(';').map(str::trim);
            let format = Format::named(words.next()?)?;
            let quality = words.find_map(|word| word.strip_prefix("q=")?.parse::<f32>().ok());
            Some((format, quality.unwrap_or(1.0))).filter(|(_, quality)| *quality > 0.0)
        });
        offers.min_by(|a, b| b.1.total_cmp(&a.1)).map(|(format, _)| format)
    }
}

pub struct Query {
    /// Names and values, decoded.
    pub pairs: Vec<(String, String)>,
    /// The form of the answer.
    pub format: Format,
}

impl Query {
    /// Reads the query and `Accept`.
    pub fn of(parts: &Parts) -> Query {
        let pairs = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes());
        let query = Query { pairs: pairs.into_owned().collect(), format: Format::Json };
        let accept = parts.headers.get(ACCEPT).and_then(|accept| accept.to_str().ok());
        let named = query.values(&["format"]).find_map(Format::named);
        let format = named.or(accept.and_then(Format::accepted)).unwrap_or(query.format);
        Query { format, ..query }
    }

    /// The values of the parameters with these names.
    pub fn values<'a>(&'a self, names: &'a [&str]) -> impl Iterator<Item = &'a str> {
        let named = self.pairs.iter().filter(|(name, _)| names.contains(&name.as_str()));
        named.map(|(_, value)| value.as_str())
    }

    /// The value of one parameter.
    pub fn value(&self, name: &str) -> Option<&str> {
        self.pairs.iter().rfind(|(own, _)| own == name).map(|(_, value)| value.as_str())
    }

    /// Whether the query chooses devices.
    pub fn names_devices(&self) -> bool {
        self.values(&["h", "devices", "g", "groups"]).next().is_some()
    }

    /// The parameters of `device_status`: the route's devices and checks, and the query's.
    pub fn status_params(&self, devices: &str, checks: &str) -> Value {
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
