//! What the benchmarks of one node and of three have in common before they measure.

use crate::client::Connection;
use serde_json::json;
use std::net::SocketAddr;
use std::path::PathBuf;
use tiebeam_tests::Options;

pub fn node_options(program: Option<PathBuf>, address: SocketAddr) -> Options {
    let environment = vec![("RUST_LOG".to_owned(), "warn".to_owned())];
    Options { program, environment, has_product_defaults: true, ..Options::default().at(address) }
}

/// Fills the configuration with this many lines.
pub async fn fill_config(connection: &mut Connection, lines: usize) {
    let mut services = serde_json::Map::new();
    for line in 0..lines {
        let service = services.entry(format!("service{}", line / 20)).or_insert_with(|| json!({}));
        service[format!("key{}", line % 20)] = json!(format!("value {line} of the configuration"));
    }
    let params = json!({"path": "app/services", "value": services});
    let result = connection.call("job_exec", json!(["config_set", {"params": params}])).await;
    assert_eq!(result["result_code"], 0, "{result}");
}
