//! The small `GET` endpoints: the master's address, a database's primary, health and metrics.
//!
//! These endpoints need no master and, except for `/metrics`, no login, so load balancers and
//! people can query any node. Called by `request::router`.

use super::http_response::{self, HttpResponse};
use super::service_trait::{AuthenticatedCaller, DaemonApiService};
use http::header::ACCEPT;
use http::{HeaderMap, StatusCode};
use serde_json::Value;
use std::collections::BTreeSet;

/// Serves `/master`, which returns the master's host, or what `?info_type=` names.
pub fn master_address_response(
    service: &dyn DaemonApiService,
    query: Option<&str>,
) -> HttpResponse {
    let Some(master) = service.master() else {
        return http_response::no_master();
    };
    let wanted = query.unwrap_or("").split('&').find_map(|pair| pair.strip_prefix("info_type="));
    match wanted {
        None | Some("" | "ip" | "address") => {
            http_response::text_without_newline(StatusCode::OK, &master.host)
        }
        Some("name") => http_response::text_without_newline(StatusCode::OK, &master.name),
        Some("endpoint") => http_response::text_without_newline(StatusCode::OK, &master.endpoint),
        Some(_) => {
            http_response::text(StatusCode::BAD_REQUEST, "info_type is name, endpoint, or left out")
        }
    }
}

/// `/is_master`: `true` only if a quorum confirms that this node is the master.
pub async fn leadership_check_response(service: &dyn DaemonApiService) -> HttpResponse {
    true_or_false_response(service.confirm_leadership_with_quorum().await)
}

/// The database's name and the role in `/db/NAME/primary` or `/db/NAME/standby`.
pub fn parse_database_path(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix("/db/")?
        .split_once('/')
        .filter(|(_, role)| matches!(*role, "primary" | "standby"))
}

/// Answers `true` if this node's instance has the role. An unknown database also yields `false`, so
/// that a caller without a login cannot learn which databases exist.
pub fn database_role_response(service: &dyn DaemonApiService, path: &str) -> HttpResponse {
    true_or_false_response(match parse_database_path(path) {
        Some((name, "primary")) => service.is_database_primary(name),
        Some((name, _)) => service.is_database_standby(name),
        None => false,
    })
}

fn true_or_false_response(has_role: bool) -> HttpResponse {
    if has_role {
        http_response::text_without_newline(StatusCode::OK, "true")
    } else {
        http_response::text_without_newline(StatusCode::SERVICE_UNAVAILABLE, "false")
    }
}

/// `/health/live` and `/health/ready`.
pub fn health_response((is_healthy, details): (bool, Value)) -> HttpResponse {
    let status = if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    http_response::json(status, &details)
}

/// Serves `/metrics`. `caller` is `None` on the plain loopback listener. The `Accept` header
/// selects OpenMetrics or the Prometheus text format.
pub fn metrics_response(
    service: &dyn DaemonApiService,
    caller: Option<&AuthenticatedCaller>,
    headers: &HeaderMap,
) -> HttpResponse {
    if caller.is_some_and(|caller| !service.may_read_metrics(caller)) {
        return http_response::forbidden("metrics are for the groups monitor, exaadm and root");
    }
    let accept = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    let text = service.metrics_text();
    match accept.contains("application/openmetrics-text") {
        true => http_response::from_metrics_text(text, true),
        false => http_response::from_metrics_text(to_prometheus_text(&text), false),
    }
}

/// Converts OpenMetrics to the Prometheus text format. Counter families get the `_total` suffix of
/// their samples, and `# UNIT` and `# EOF` lines are dropped.
fn to_prometheus_text(text: &str) -> String {
    let type_of = |line: &str| -> Option<String> {
        let (name, kind) = line.strip_prefix("# TYPE ")?.split_once(' ')?;
        (kind == "counter").then(|| name.to_owned())
    };
    let counters: BTreeSet<String> = text.lines().filter_map(type_of).collect();
    let mut older = String::with_capacity(text.len());
    for line in text.lines().filter(|line| *line != "# EOF" && !line.starts_with("# UNIT ")) {
        let mut words = line.splitn(4, ' ');
        let head = (words.next(), words.next(), words.next(), words.next().unwrap_or_default());
        match head {
            (Some("#"), Some(word), Some(name), rest) if counters.contains(name) => {
                older.push_str(&format!("# {word} {name}_total {rest}"));
            }
            _ => older.push_str(line),
        }
        older.push('\n');
    }
    older
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_in_the_older_format_have_the_same_samples() {
        let open = "# HELP a_calls Calls that came.\n# TYPE a_calls counter\n\
                    a_calls_total{m=\"x\"} 3\n\
                    # HELP b Bytes.\n# TYPE b gauge\n# UNIT b bytes\nb 5\n# EOF\n";
        let older = "# HELP a_calls_total Calls that came.\n# TYPE a_calls_total counter\n\
                     a_calls_total{m=\"x\"} 3\n# HELP b Bytes.\n# TYPE b gauge\nb 5\n";
        assert_eq!(to_prometheus_text(open), older);
    }
}
