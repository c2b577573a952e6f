//! Collects the library's warnings.
//!
//! One subscriber serves the whole process. With a subscriber for one thread, `tracing` may cache
//! that nothing listens to an event, if another test's thread emits it first.

use std::cell::RefCell;
use std::fmt;
use std::sync::{Mutex, Once};

use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// Returns the messages of the warnings that this thread emits during `action`.
pub(crate) fn warnings_during(action: impl FnOnce()) -> Vec<String> {
    subscribe();
    MESSAGES.set(Some(Vec::new()));
    action();
    MESSAGES.take().unwrap()
}

/// Returns the warnings of all threads since the first call of a function of this file, each with
/// its fields.
pub(crate) fn all_warnings() -> Vec<String> {
    subscribe();
    ALL.lock().unwrap().clone()
}

fn subscribe() {
    static SUBSCRIBED: Once = Once::new();
    SUBSCRIBED.call_once(|| tracing::subscriber::set_global_default(Warnings).unwrap());
}

static ALL: Mutex<Vec<String>> = Mutex::new(Vec::new());

thread_local! {
    static MESSAGES: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

struct Warnings;

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("redsync") && *metadata.level() == Level::WARN
    }

    fn event(&self, event: &Event<'_>) {
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            text.push_str(&format!("{field}={value:?} "));
            if field.name() == "message" {
                // A thread that is ending may have dropped its variable.
                let _ = MESSAGES.try_with(|messages| {
                    messages
                        .borrow_mut()
                        .iter_mut()
                        .for_each(|messages| messages.push(format!("{value:?}")));
                });
            }
        });
        ALL.lock().unwrap().push(text);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}
