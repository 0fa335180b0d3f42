//! `feed_remove`: deletes a feed.

use super::feed_config;
use crate::Job;
use serde_json::Value;
use tiebeam_core::config::path::path;
use tiebeam_core::feed_cursor::SECTION;
use tiebeam_core::job::declaration::Declaration;

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "feed_remove",
        summary: "Remove a notification feed",
        description: "Records that the feed has not sent yet are never sent.",
        ..feed_config::DECLARATION
    },
    run: |run| {
        Box::pin(async move {
            run.remove_config(&path(&[SECTION, feed_config::feed_name_param(run.params())]))
                .and(Ok(Value::Null))
        })
    },
};
