//! Keeps *cold* code, which runs rarely, from being compiled many times. See
//! `docs/internals/decisions.md#cold-code`.

use std::pin::Pin;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// A future whose code exists once. Mark a function that returns it `#[inline(never)]`.
pub(crate) type Cold<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// As [`tokio::spawn`].
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_in(&Handle::current(), task)
}

/// As [`Handle::spawn`].
pub(crate) fn spawn_in(
    runtime: &Handle,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    spawn_boxed(runtime, Box::pin(task))
}

#[inline(never)]
fn spawn_boxed(runtime: &Handle, task: Cold<'static, ()>) -> JoinHandle<()> {
    runtime.spawn(task)
}
