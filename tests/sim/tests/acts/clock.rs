//! A single-threaded task executor with a virtual clock that jumps to the next timer.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

/// All times are microseconds.
pub const SECOND: u64 = 1_000_000;
/// Polling interval.
pub const TICK: u64 = SECOND / 4;

pub type Later<T> = Pin<Box<dyn Future<Output = T> + Send>>;

struct Task {
    future: Mutex<Option<Later<()>>>,
    clock: Arc<Clock>,
}

impl Wake for Task {
    fn wake(self: Arc<Task>) {
        self.clock.ready.lock().unwrap().push_back(self.clone());
    }
}

#[derive(Default)]
pub struct Clock {
    now_us: AtomicU64,
    timers: Mutex<BTreeMap<u64, Vec<Waker>>>,
    ready: Mutex<VecDeque<Arc<Task>>>,
    tasks: Mutex<Vec<Arc<Task>>>,
}

impl Clock {
    pub fn at(now_us: u64) -> Arc<Clock> {
        Arc::new(Clock { now_us: now_us.into(), ..Clock::default() })
    }

    pub fn now_us(&self) -> u64 {
        self.now_us.load(Relaxed)
    }

    pub fn spawn(self: &Arc<Clock>, future: impl Future<Output = ()> + Send + 'static) {
        let future = Mutex::new(Some(Box::pin(future) as Later<()>));
        let task = Arc::new(Task { future, clock: self.clone() });
        self.tasks.lock().unwrap().push(task.clone());
        task.wake();
    }

    pub async fn sleep(&self, us: u64) {
        let end_us = self.now_us() + us;
        let mut is_set = false;
        let wait = poll_fn(|context| {
            if self.now_us() >= end_us {
                return Poll::Ready(());
            }
            if !std::mem::replace(&mut is_set, true) {
                let mut timers = self.timers.lock().unwrap();
                timers.entry(end_us).or_default().push(context.waker().clone());
            }
            Poll::Pending
        });
        wait.await;
    }

    /// Polls one task, or else moves on to the next timer.
    pub fn step(&self) {
        let Some(task) = self.ready.lock().unwrap().pop_front() else {
            let (at_us, wakers) = self.timers.lock().unwrap().pop_first().expect("a timer");
            self.now_us.store(at_us, Relaxed);
            return wakers.into_iter().for_each(Waker::wake);
        };
        let waker = Waker::from(task.clone());
        let mut future = task.future.lock().unwrap();
        future.take_if(|future| future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready());
    }

    /// Drops all tasks. This breaks the reference cycle between the tasks and the clock.
    pub fn stop(&self) {
        self.tasks.lock().unwrap().drain(..).for_each(|task| *task.future.lock().unwrap() = None);
        self.timers.lock().unwrap().clear();
        self.ready.lock().unwrap().clear();
    }
}
