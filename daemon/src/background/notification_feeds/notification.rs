//! Formats a history record as a notification for a feed (subscription), as JSON for programs and
//! as plain text for people.

use crate::engine::Engine;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tiebeam_devices::check_result::sanitize_line;
use tiebeam_proto::record::JobRecord;

/// A notification that is sent to a feed's receiver.
#[derive(Serialize)]
pub struct FeedNotification {
    /// The message id, which stays the same when the message is redelivered.
    pub id: String,
    #[serde(rename = "type")]
    kind: String,
    timestamp: Value,
    data: Value,
    /// A one-line summary.
    #[serde(skip)]
    pub title: String,
}

impl FeedNotification {
    fn new(
        engine: &Engine,
        (id, kind): (String, &str),
        mut data: Value,
        title: &str,
    ) -> FeedNotification {
        let cluster = &engine.applied.state().cluster.name;
        // A restored cluster reuses record numbers, so the id includes the incarnation.
        let incarnation = engine.applied.state().cluster.incarnation;
        let id = if incarnation > 1 { format!("{incarnation}-{id}") } else { id };
        let page = data["job"].as_str().map_or("history".to_owned(), |job| format!("jobs/{job}"));
        data["url"] = json!(format!(
            "https://{}/console/{page}",
            engine.settings.load().advertised_address()
        ));
        data["cluster"] = json!(cluster);
        let timestamp = json!(engine.proposer.wall_now());
        let title = sanitize_line(&format!("{cluster}: {title}"));
        FeedNotification { id, kind: kind.to_owned(), timestamp, data, title }
    }

    /// Builds the message for the record of a job or an event.
    pub fn from_record(engine: &Engine, index: u64, record: &Value) -> FeedNotification {
        let text = |key: &str| record[key].as_str().unwrap_or_default();
        let pick =
            |keys: &[&str]| Value::from_iter(keys.iter().map(|key| (*key, record[key].clone())));
        if let Some(event) = record["event"].as_str() {
            let node =
                record["node"].as_u64().map(|node| format!(" on node {node}")).unwrap_or_default();
            let message = FeedNotification::new(
                engine,
                (index.to_string(), &format!("event.{event}")),
                pick(&["node", "text"]),
                &format!("{event}{node}"),
            );
            return FeedNotification { timestamp: record["time"].clone(), ..message };
        }
        let mut data = pick(&["job", "name", "kind", "user", "outcome", "reason"]);
        data["error"] = record["result"]["result_desc"].clone();
        data["revision"] = record["result"]["result_revision"].clone();
        data["whole"] = json!(
            JobRecord::deserialize(record).ok().as_ref().and_then(|job| Some(job.part_of()?.0))
        );
        let title = format!(
            "job {} {} by {}: {}",
            text("job"),
            text("name"),
            text("user"),
            text("outcome")
        );
        let message = FeedNotification::new(
            engine,
            (index.to_string(), &format!("job.{}", text("outcome"))),
            data,
            &title,
        );
        FeedNotification { timestamp: record["stages"]["finished"].clone(), ..message }
    }

    /// Builds the notification that records were deleted before this feed could send them. The
    /// message id is the index of the last deleted record, which no other message can use.
    pub fn for_deleted_records(engine: &Engine, from: u64, to: u64) -> FeedNotification {
        let title = format!("records {from} to {to} were deleted before this feed sent them");
        FeedNotification::new(
            engine,
            (to.to_string(), "gap"),
            json!({"from": from, "to": to}),
            &title,
        )
    }

    /// Builds the test notification that the job `feed_test` sends. Dots in the job id are
    /// replaced, because the Standard Webhooks specification allows no dot in a message id.
    pub fn for_feed_test(engine: &Engine, feed: &str, job: &str) -> FeedNotification {
        let id = format!("test-{}", job.replace('.', "-"));
        FeedNotification::new(
            engine,
            (id, "test"),
            json!({"job": job}),
            &format!("a test of the feed {feed}"),
        )
    }

    /// The URL of the related page in the web console.
    pub fn console_url(&self) -> &str {
        self.data["url"].as_str().unwrap_or_default()
    }

    /// The human-readable text of the notification, without the console URL.
    pub fn plain_text(&self) -> String {
        self.text_with_quoted_details(|detail| detail)
    }

    /// The human-readable text of the notification, with `quote` applied to each detail that a user
    /// or a program wrote.
    pub fn text_with_quoted_details(&self, quote: impl Fn(String) -> String) -> String {
        let details = [("", "error"), ("", "text"), ("Reason: ", "reason")].into_iter();
        let details = details.filter_map(|(label, key)| {
            Some(format!("\n{label}{}", quote(sanitize_line(self.data[key].as_str()?))))
        });
        self.title.clone() + &String::from_iter(details)
    }
}
