//! What a machine that runs jobs keeps: its local record, and the gauge of its loop.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use metrics_0_24::{
    Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};
use redsync::JobMemory;

#[derive(Clone, Debug, Default)]
pub(crate) struct Memory(Arc<Mutex<Option<[u8; 48]>>>);

impl JobMemory for Memory {
    fn load(&self) -> [u8; 48] {
        self.0.lock().unwrap().unwrap_or([0; 48])
    }

    fn store(&self, bytes: [u8; 48]) {
        *self.0.lock().unwrap() = Some(bytes);
    }
}

/// Records `redsync_job_due_timestamp_seconds` for one replica.
#[derive(Clone, Default)]
pub(crate) struct DueGauge(Arc<AtomicU64>);

impl DueGauge {
    pub(crate) async fn record<F: Future>(self, future: F) -> F::Output {
        let mut future = pin!(future);
        poll_fn(|context| {
            metrics_0_24::with_local_recorder(&self, || future.as_mut().poll(context))
        })
        .await
    }

    pub(crate) fn value(&self) -> u64 {
        f64::from_bits(self.0.load(Ordering::Relaxed)) as u64
    }
}

impl Recorder for DueGauge {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
        Counter::noop()
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        match key.name() {
            "redsync_job_due_timestamp_seconds" => Gauge::from_arc(Arc::clone(&self.0)),
            _ => Gauge::noop(),
        }
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}
