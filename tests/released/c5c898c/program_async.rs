//! An asynchronous program: starts a job, and follows its events in a task until the job ends.

use serde_json::json;
use std::time::Duration;
use tiebeam::{Cancelled, Client, Error, Event, EventFilter, JobsFilter, StartOptions};

async fn follow(client: Client, job: String) -> Result<(), Error> {
    let jobs = JobsFilter::Ids(vec![job]);
    let mut events = client.events(EventFilter { jobs, kinds: Vec::new(), since: None });
    loop {
        match events.next().await {
            Ok(Event { cursor, kind, job, value }) => {
                println!("{cursor:?} {job:?} {kind}: {value}");
            }
            Err(Error::EventGap { from }) => eprintln!("events before {from} are lost"),
            Err(error) if error.retryable() => tokio::time::sleep(Duration::from_secs(1)).await,
            Err(error) => {
                events.close().await;
                return Err(error);
            }
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let client = Client::builder()
        .url("https://n11.example:20003")
        .url(String::from("https://n12.example:20003"))
        .ca_file("ca.crt")
        .token_file("token")
        .when_waiting(Duration::from_secs(2), |error| eprintln!("still trying: {error}"))
        .build()?;
    let options = StartOptions { reason: Some("ticket 4711".into()), ..StartOptions::default() };
    let job = client.start("device_reboot", json!({"devices": "rack=r1"}), &options).await?;
    let follower = tokio::spawn(follow(client.clone(), job.clone()));
    if !client.wait(&job, Some(Duration::from_secs(900))).await? {
        let answer: Cancelled = client.cancel(&job).await?;
        println!("too slow: {answer:?}");
    }
    follower.abort();
    println!("{}", serde_json::to_string(&client.result(&job).await?)?);
    Ok(())
}
