//! Prints who last changed `app/example`, and how all such jobs have ended.

use tiebeam::blocking::Client;
use tiebeam::{Error, JobFilter};

fn main() -> Result<(), Error> {
    run(&Client::from_environment()?)
}

pub fn run(client: &Client) -> Result<(), Error> {
    for job in client.job_history(JobFilter::default().path("app/example"), 5)? {
        println!("{} {} {} {}", job.job, job.submitted, job.user, job.reason.unwrap_or_default());
    }
    let filter = JobFilter::default().name("config_set");
    for row in client.history_counts(&["outcome"], &filter.into())?.counts {
        println!("{} {}", row["count"], row["outcome"].as_str().unwrap_or_default());
    }
    Ok(())
}
