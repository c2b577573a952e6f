//! Creates a blocking client and its mutexes.
//!
//! Each constructor builds an async client, and starts the thread that runs it.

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
    /// Those of the async method, and [`Error::Runtime`] if the thread does not start.
    pub fn connect<U>(urls: impl IntoUrls<U>) -> Result<Self, Error> {
        let redsync = Self::build(AsyncRedsync::builder().urls(urls))?;
        redsync.call(|inner| async move { inner.connect_nodes().await })?;
        Ok(redsync)
    }

    /// Builds a blocking client from `builder`. This does not connect to any node. To connect, call
    /// [`check_nodes`](Self::check_nodes).
    ///
    /// # Errors
    ///
    /// Those of [`Builder::build`], and [`Error::Runtime`] if the thread does not start.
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
    /// Those of the async method, and [`Error::Runtime`] if the thread does not start.
    pub fn new(nodes: impl IntoNodes) -> Result<Self, Error> {
        Self::build(AsyncRedsync::builder().nodes(nodes))
    }

    /// Connects to the nodes and checks them; see
    /// [`redsync::Redsync::check_nodes`](crate::Redsync::check_nodes).
    pub fn check_nodes(&self) -> Result<(), Error> {
        self.call(|redsync| async move { redsync.check_nodes().await })
    }
}

/// # Locks
impl Redsync {
    /// Returns the lock called `name`; see [`redsync::Redsync::mutex`](crate::Redsync::mutex).
    pub fn mutex(&self, name: impl AsRef<str>) -> Mutex {
        Mutex {
            mutex: self.redsync.mutex(name),
            thread: Arc::clone(&self.thread),
        }
    }
}
