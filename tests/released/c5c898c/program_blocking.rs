//! A blocking program: changes a value, lists the history, and verifies a copy of it.

use serde_json::{Map, json};
use std::path::Path;
use tiebeam::{Error, ErrorCode, EventFilter, HistoryPage, Secret, StartOptions, blocking, verify};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = tiebeam::Client::builder()
        .url("https://n11.example:20003")
        .ca_file(Path::new("ca.crt"))
        .user("admin")
        .password(Secret::read(Path::new("password"))?)
        .build()?;
    let client = blocking::Client::new(client)?;

    let params = json!({"path": "app/colour", "value": "green"});
    match client.run("config_set", params, &StartOptions::default()) {
        Ok(result) => println!("revision {:?}", result.result_revision),
        Err(error) if error.code() == Some(ErrorCode::InvalidParameter) => {
            eprintln!("{error}; {:?}", error.hint());
        }
        Err(error) => return Err(error.into()),
    }

    let filter = Map::from_iter([("name".to_owned(), json!("config_set"))]);
    for page in client.history_pages(filter) {
        let HistoryPage { records, cursor } = page?;
        println!("{} records up to {cursor:?}", records.len());
    }

    let events: Result<Vec<_>, Error> = client.events(EventFilter::default()).take(3).collect();
    println!("{:?}", events?);
    println!("{:?}", verify::verify_folder(Path::new("jobs"))?);
    Ok(())
}
