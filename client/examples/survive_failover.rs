//! Counts to 20, one change at a time. Kill the master meanwhile: no change is lost or made twice.

use std::time::Duration;
use tiebeam::blocking::Client;
use tiebeam::{Error, StartOptions};

const PATH: &str = "app/example/counter";

fn main() -> Result<(), Error> {
    run(&Client::from_environment()?)
}

pub fn run(client: &Client) -> Result<(), Error> {
    for count in 1..=20 {
        // The client repeats the call on the next master, with the same request id.
        let change = client.config_set(PATH, count, &StartOptions::default())?;
        println!("{count} by job {}", change.result_jobid);
        std::thread::sleep(Duration::from_millis(100));
    }
    println!("the counter is {}", client.config_get::<u32>(PATH)?);
    Ok(())
}
