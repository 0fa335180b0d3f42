//! A service that follows its settings, until they say `stop: true`.
//!
//! Try `tiebeam config set app/example/service '{port: 8080}'` beside it.

use serde::Deserialize;
use tiebeam::Error;
use tiebeam::blocking::Client;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Settings {
    port: u16,
    stop: bool,
}

fn main() -> Result<(), Error> {
    run(&Client::from_environment()?)
}

pub fn run(client: &Client) -> Result<(), Error> {
    for settings in client.watch::<Option<Settings>>("app/example/service") {
        match settings {
            Ok(None) => println!("no settings yet"),
            Ok(Some(Settings { stop: true, .. })) => break,
            Ok(Some(Settings { port, .. })) => println!("port {port}"),
            // A service keeps its last settings after a bad value, and while the cluster is away.
            Err(error) if error.retryable() || matches!(error, Error::Type { .. }) => {
                eprintln!("{error}");
                std::thread::sleep(std::time::Duration::from_secs(1));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
