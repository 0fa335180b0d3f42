//! Tests of calls through a reverse proxy.

use crate::calls::{client, client_without_retry, switch_after};
use crate::stub::{Ca, RecordedRequest, Reply};
use serde_json::{Value, json};
use tiebeam::{Error, StartOptions};

#[tokio::test]
async fn a_gateway_error_is_a_lost_answer() {
    let ca = Ca::new("proxy");
    let options = StartOptions::default();
    for status in [502, 504] {
        let started = |_: &RecordedRequest| Reply::Result(json!("11.89"));
        let proxy = ca.start(switch_after(2, move |_| Reply::Status(status), started)).await;
        let once = client_without_retry(&ca, &proxy.url);
        let lost = once.start("user_list", Value::Null, &options).await.unwrap_err();
        assert!(matches!(lost, Error::AnswerLost { .. }), "{lost:?}");
        let id = client(&ca, &[&proxy]).start("user_list", Value::Null, &options).await.unwrap();
        let keys =
            Vec::from_iter(proxy.calls().iter().map(|it| it.params()[1]["request_id"].clone()));
        assert_eq!((id.as_str(), keys.len()), ("11.89", 3));
        assert_eq!((lost.request_id(), &keys[1]), (keys[0].as_str(), &keys[2]));
    }
}
