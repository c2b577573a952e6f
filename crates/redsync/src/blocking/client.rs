//! The first calls of a program without async: connecting, and naming a lock.

use std::sync::Arc;

use super::{Mutex, Redsync, RuntimeThread};
use crate::error::Error;
use crate::node::{IntoNodes, IntoUrls};
use crate::redsync::{Builder, Redsync as AsyncRedsync};

/// # Connecting
impl Redsync {
    /// Connects to the nodes with these URLs; see
    /// [`redsync::Redsync::connect`](crate::Redsync::connect).
    ///
    /// # Errors
    ///
    /// As there, and [`Error::Runtime`] if the thread does not start.
    pub fn connect<U>(urls: impl IntoUrls<U>) -> Result<Self, Error> {
        let redsync = Self::build(AsyncRedsync::builder().urls(urls))?;
        redsync.check_nodes()?;
        Ok(redsync)
    }

    /// Builds what `builder` describes, in blocking form. It connects to no node;
    /// [`check_nodes`](Self::check_nodes) does.
    ///
    /// # Errors
    ///
    /// As [`Builder::build`], and [`Error::Runtime`] if the thread does not start.
    pub fn build(builder: Builder) -> Result<Self, Error> {
        let redsync = builder.for_another_runtime().build()?;
        let thread = RuntimeThread::start(redsync.clone())?;
        Ok(Self {
            redsync,
            thread: Arc::new(thread),
        })
    }

    /// Creates a client on `nodes`, without connecting; see
    /// [`redsync::Redsync::new`](crate::Redsync::new).
    ///
    /// # Errors
    ///
    /// As there, and [`Error::Runtime`] if the thread does not start.
    pub fn new(nodes: impl IntoNodes) -> Result<Self, Error> {
        Self::build(AsyncRedsync::builder().nodes(nodes))
    }

    /// Connects to the nodes and checks them; see
    /// [`redsync::Redsync::check_nodes`](crate::Redsync::check_nodes).
    pub fn check_nodes(&self) -> Result<(), Error> {
        let redsync = self.redsync.clone();
        self.thread
            .wait_for(async move { redsync.check_nodes().await })
    }
}

/// # Locks
impl Redsync {
    /// The lock called `name`; see [`redsync::Redsync::mutex`](crate::Redsync::mutex).
    pub fn mutex(&self, name: impl AsRef<str>) -> Mutex {
        Mutex {
            mutex: self.redsync.mutex(name),
            thread: Arc::clone(&self.thread),
        }
    }
}
