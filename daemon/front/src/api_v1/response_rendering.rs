//! Renders rows as JSON, as aligned text, or as an HTML page that needs no JavaScript and works in
//! w3m.
//!
//! Cells contain output from devices, so every string is escaped and the content security policy
//! forbids scripts.

use super::PREFIX;
use super::routes::{ApiResponseFormat, ApiV1Route, ParsedApiQueryString};
use crate::http_response::{self, HttpResponse};
use http::StatusCode;
use http::header::{CONTENT_SECURITY_POLICY, HeaderValue, REFRESH};
use serde_json::{Value, json};
use tiebeam_proto::rows::{self, Concern};
use tiebeam_proto::{RpcError, natural};

const POLICY: &str =
    "default-src 'none'; style-src 'unsafe-inline'; form-action 'self'; frame-ancestors 'none'";
const STYLE: &str = include_str!("page.css");

/// Renders a `{columns, rows}` table as a response.
pub fn table_response(
    route: &ApiV1Route,
    table: &Value,
    query: &ParsedApiQueryString,
) -> Result<HttpResponse, RpcError> {
    let mut columns = rows::columns(table);
    let mut rows: Vec<&Value> = table["rows"].as_array().into_iter().flatten().collect();
    if let Some(order) = query.values(&["sort"]).last() {
        let column = order.strip_prefix('-').unwrap_or(order);
        if !columns.contains(&column) && column != "why" {
            return Err(RpcError::invalid("sort", format!("give one of {}", columns.join(", "))));
        }
        sort_rows_by_column(&mut rows, column, column != order);
    }
    columns.extend(rows.iter().any(|row| row["why"].is_string()).then_some("why"));
    Ok(match query.format {
        ApiResponseFormat::Json => http_response::json(StatusCode::OK, &json!(rows)),
        ApiResponseFormat::Text => http_response::text(StatusCode::OK, text_table(&columns, &rows)),
        ApiResponseFormat::Html => {
            let counts = table["counts"].as_object().into_iter().flatten();
            let counts = counts.map(|(state, count)| format!(", {count} {}", escape_html(state)));
            let summary = format!("<p>{} in all{}</p>\n", rows.len(), String::from_iter(counts));
            html_page(
                StatusCode::OK,
                route.summary,
                &(summary + &html_table(&columns, &rows, query)),
            )
        }
    })
}

/// Renders a single value as a response.
pub fn object_response(
    route: &ApiV1Route,
    value: &Value,
    query: &ParsedApiQueryString,
) -> HttpResponse {
    let yaml = || tiebeam_proto::jobfile::yaml(value);
    match query.format {
        ApiResponseFormat::Json => http_response::json(StatusCode::OK, value),
        ApiResponseFormat::Text => http_response::text(StatusCode::OK, yaml().trim_end()),
        ApiResponseFormat::Html => {
            let mut answer = html_page(
                StatusCode::OK,
                route.summary,
                &format!("<pre>{}</pre>", escape_html(&yaml())),
            );
            if value["status"] == "RUNNING" {
                answer.headers_mut().insert(REFRESH, HeaderValue::from_static("3"));
            }
            answer
        }
    }
}

/// Renders an error as a response.
pub fn error_response(
    status: StatusCode,
    error: &RpcError,
    query: &ParsedApiQueryString,
) -> HttpResponse {
    let text = error.with_hint();
    match query.format {
        ApiResponseFormat::Json => http_response::json(status, &json!({"error": error.to_json()})),
        ApiResponseFormat::Text => http_response::text(status, text),
        ApiResponseFormat::Html => {
            html_page(status, &status.to_string(), &format!("<p>{}</p>", escape_html(&text)))
        }
    }
}

/// Sorts rows by a column. Numbers come first, by value, and strings follow in natural order.
fn sort_rows_by_column(rows: &mut [&Value], column: &str, descending: bool) {
    let number = |row: &Value| row[column].as_f64().unwrap_or(f64::INFINITY);
    rows.sort_by_cached_key(|row| natural::key(&rows::cell(&row[column])));
    rows.sort_by(|a, b| number(a).total_cmp(&number(b)));
    if descending {
        rows.reverse();
    }
}

fn text_table(columns: &[&str], rows: &[&Value]) -> String {
    let mut lines = vec![String::new(); rows.len() + 1];
    for column in columns {
        let cells = rows.iter().map(|row| rows::cell(&row[column]));
        let cells: Vec<String> = [column.to_uppercase()].into_iter().chain(cells).collect();
        let width = cells.iter().map(|cell| cell.chars().count()).max().unwrap_or(0);
        for (line, cell) in lines.iter_mut().zip(&cells) {
            line.extend([cell.as_str(), &" ".repeat(width + 2 - cell.chars().count())]);
        }
    }
    lines.iter().map(|line| line.trim_end()).collect::<Vec<_>>().join("\n")
}

fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

fn html_link<'a>(
    path: &str,
    pairs: impl IntoIterator<Item = (&'a str, &'a str)>,
    text: &str,
) -> String {
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    format!("<a href=\"{path}?{}\">{}</a>", escape_html(&query), escape_html(text))
}

fn html_table(columns: &[&str], rows: &[&Value], query: &ParsedApiQueryString) -> String {
    let heading = |column: &&str| {
        let is_sorted = query.values(&["sort"]).last() == Some(column);
        let order = format!("{}{column}", if is_sorted { "-" } else { "" });
        let pairs = query.pairs.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let pairs = pairs.filter(|(name, _)| *name != "sort").chain([("sort", order.as_str())]);
        format!("<th scope=\"col\" align=\"left\">{}</th>", html_link("", pairs, column))
    };
    let line = |row: &&Value| {
        let cells = columns.iter().map(|column| html_cell(column, row));
        format!("<tr>{}</tr>\n", String::from_iter(cells))
    };
    let head: String = columns.iter().map(heading).collect();
    let body: String = rows.iter().map(line).collect();
    format!("<table>\n<thead><tr>{head}</tr></thead>\n<tbody>\n{body}</tbody>\n</table>")
}

/// Renders a row's recommended device action and the reason for it. The action is a button if the
/// caller may run it.
fn advice_html(row: &Value) -> String {
    let [device, rule, text, because] =
        ["device", "advice.rule", "advice", "advice.because"].map(|key| rows::cell(&row[key]));
    let text = escape_html(&text);
    let reason = escape_html(&format!("{rule}: {because}"));
    if row["advice.call"].is_null() {
        return format!("{text} <small>{reason}</small>");
    }
    let pairs = [("h", device.as_str()), ("rule", &rule), ("format", "html")];
    let query =
        escape_html(&form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish());
    format!(
        "<form method=\"post\" action=\"{PREFIX}/advice?{query}\">\
         <input type=\"submit\" value=\"{text}\"> <small>{reason}</small></form>"
    )
}

fn html_cell(column: &str, row: &Value) -> String {
    let text = &*rows::cell(&row[column]);
    let content = match (column, rows::concern(text)) {
        ("advice", _) if row["advice.rule"].is_string() => advice_html(row),
        ("device", _) => html_link(&format!("{PREFIX}/hostinfo"), [("h", text)], text),
        ("group", _) => html_link(&format!("{PREFIX}/status"), [("g", text)], text),
        (_, Some(Concern::Bad)) => format!("<b class=\"bad\">{}</b>", escape_html(text)),
        (_, Some(Concern::Doubtful)) => format!("<b class=\"doubtful\">{}</b>", escape_html(text)),
        (_, None) => escape_html(text),
    };
    format!("<td>{content}</td>")
}

fn html_page(status: StatusCode, title: &str, content: &str) -> HttpResponse {
    let links =
        [("status", "Devices"), ("sinfo", "Slurm"), ("df", "Disks"), ("group-list", "Groups")];
    let links = links.map(|(path, text)| format!("<a href=\"{PREFIX}/{path}\">{text}</a>"));
    let text = format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>{title} - Tiebeam</title>\n<style>\n{STYLE}</style>\n</head>\n<body>\n\
         <nav>{}</nav>\n<main>\n<h1>{title}</h1>\n{content}\n</main>\n</body>\n</html>\n",
        links.join(" | ")
    );
    let mut answer =
        http_response::with_body(status, "text/html; charset=utf-8", text.into_bytes());
    answer.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    answer
}
