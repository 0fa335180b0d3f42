//! Drives closed-loop clients and counts their successes in one common time window.
//!
//! The caller connects all clients first. With a clock per client, early and late clients would
//! run with less competition, and the sum of their rates would be too high.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Load before the window opens, so that queues, buffers and the login cache are filled.
pub const WARM_UP: Duration = Duration::from_millis(500);
/// Pause after a failed call. Without it a broken connection would occupy a core.
const ERROR_PAUSE: Duration = Duration::from_millis(10);
/// Timeout for the calls that are in flight when the window closes.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// An open connection that makes one call at a time.
pub trait Client: Send + 'static {
    type Request: Send;

    /// Makes one call. Anything but a success is an error message.
    fn send(&mut self, request: Self::Request) -> impl Future<Output = Result<(), String>> + Send;
}

/// Failed calls: their number, and one message as an example.
#[derive(Clone, Debug, Default)]
pub struct Errors {
    pub count: usize,
    pub example: Option<String>,
}

impl Errors {
    fn record(&mut self, message: String) {
        self.count += 1;
        self.example.get_or_insert(message);
    }

    pub fn sum<'a>(parts: impl IntoIterator<Item = &'a Errors>) -> Errors {
        let mut sum = Errors::default();
        for part in parts {
            sum.count += part.count;
            sum.example = sum.example.or_else(|| part.example.clone());
        }
        sum
    }

    /// Prints one line if any call failed.
    pub fn print(&self, system: &str) {
        if let Some(example) = &self.example {
            println!("ERRORS: {} calls to {system} failed, such as: {example}", self.count);
        }
    }
}

/// The result of one run. Without a success in the window, the figures per call are not finite.
#[derive(Clone, Debug, Default)]
pub struct Measurement {
    /// Successes that ended in the window, per second.
    pub per_second: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    /// Growth of the caller's counter in the window, per success in the window.
    pub counter_per_call: f64,
    /// Successes of the entire run. Used as the divisor for costs that extend beyond the window.
    pub total_successes: usize,
    /// Errors of the whole run, including the warm-up.
    pub errors: Errors,
}

/// The clock and the caller's counter at one end of the window.
struct Sample {
    time: Instant,
    counter: f64,
}

struct Success {
    end: Instant,
    latency: Duration,
}

#[derive(Default)]
struct CallLog {
    successes: Vec<Success>,
    errors: Errors,
}

/// Runs all `clients` for `warm_up`, then measures for `length`.
///
/// `request` gets the index of the client and the number of its call. `counter` is read at both
/// ends of the window, and returns a growing value such as CPU time.
pub async fn measure<C: Client>(
    clients: Vec<C>,
    request: impl Fn(usize, usize) -> C::Request + Clone + Send + 'static,
    warm_up: Duration,
    length: Duration,
    mut counter: impl AsyncFnMut() -> f64,
) -> Measurement {
    let stop = Arc::new(AtomicBool::new(false));
    let mut tasks = Vec::new();
    for (index, client) in clients.into_iter().enumerate() {
        let request = request.clone();
        let request = move |number| request(index, number);
        tasks.push(tokio::spawn(call_until_stopped(client, request, stop.clone())));
    }
    tokio::time::sleep(warm_up).await;
    let open = Sample { time: Instant::now(), counter: counter().await };
    tokio::time::sleep_until((open.time + length).into()).await;
    let close = Sample { time: Instant::now(), counter: counter().await };
    stop.store(true, Ordering::Relaxed);
    let mut logs = Vec::new();
    for task in tasks {
        let joined = tokio::time::timeout(DRAIN_TIMEOUT, task).await;
        logs.push(joined.expect("the last call is answered").expect("no client panics"));
    }
    summarize(&logs, &open, &close)
}

async fn call_until_stopped<C: Client>(
    mut client: C,
    request: impl Fn(usize) -> C::Request,
    stop: Arc<AtomicBool>,
) -> CallLog {
    let mut log = CallLog::default();
    while !stop.load(Ordering::Relaxed) {
        let request = request(log.successes.len() + log.errors.count);
        let begin = Instant::now();
        let result = client.send(request).await;
        let end = Instant::now();
        match result {
            Ok(()) => log.successes.push(Success { end, latency: end - begin }),
            Err(message) => {
                log.errors.record(message);
                tokio::time::sleep(ERROR_PAUSE).await;
            }
        }
    }
    log
}

fn summarize(logs: &[CallLog], open: &Sample, close: &Sample) -> Measurement {
    let window = open.time..close.time;
    let successes = logs.iter().flat_map(|log| &log.successes);
    let inside = successes.clone().filter(|success| window.contains(&success.end));
    let mut latencies: Vec<Duration> = inside.map(|success| success.latency).collect();
    latencies.sort();
    let percentile_ms = |percent: usize| {
        let latency = latencies.get(latencies.len() * percent / 100);
        latency.map_or(f64::NAN, |latency| latency.as_secs_f64() * 1e3)
    };
    let calls = latencies.len() as f64;
    Measurement {
        per_second: calls / (close.time - open.time).as_secs_f64(),
        p50_ms: percentile_ms(50),
        p99_ms: percentile_ms(99),
        counter_per_call: (close.counter - open.counter) / calls,
        total_successes: successes.count(),
        errors: Errors::sum(logs.iter().map(|log| &log.errors)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Summarizes one client per slice of (end, latency) in ms. The window is 1,000 to 3,000 ms.
    fn summary(clients: &[&[(u64, u64)]], errors: &[&str]) -> Measurement {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let mut logs = Vec::new();
        for calls in clients {
            let mut log = CallLog::default();
            for &(end, latency) in *calls {
                let latency = Duration::from_millis(latency);
                log.successes.push(Success { end: at(end), latency });
            }
            for message in errors {
                log.errors.record((*message).to_owned());
            }
            logs.push(log);
        }
        let open = Sample { time: at(1_000), counter: 100.0 };
        let close = Sample { time: at(3_000), counter: 160.0 };
        summarize(&logs, &open, &close)
    }

    #[test]
    fn only_calls_that_end_in_the_window_count() {
        let early = [(999, 900), (1_000, 125), (2_000, 250)];
        let late = [(2_999, 500), (3_000, 900)];
        let measurement = summary(&[&early, &late], &[]);
        assert_eq!(measurement.per_second, 1.5);
        assert_eq!(measurement.p50_ms, 250.0);
        assert_eq!(measurement.p99_ms, 500.0);
        assert_eq!(measurement.counter_per_call, 20.0);
        assert_eq!(measurement.total_successes, 5);
    }

    #[test]
    fn errors_are_reported_and_add_nothing_to_the_rate() {
        let measurement = summary(&[&[], &[]], &["first", "second"]);
        assert_eq!(measurement.per_second, 0.0);
        assert!(measurement.p50_ms.is_nan());
        assert_eq!(measurement.errors.count, 4);
        assert_eq!(measurement.errors.example.as_deref(), Some("first"));
    }
}
