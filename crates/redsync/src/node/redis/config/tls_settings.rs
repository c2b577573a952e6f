//! Holds the TLS settings of a node, which are reloaded when its certificate files change.
//!
//! Each new connection reads the files, and the settings change if their content has. Programs
//! replace such files one at a time, and not always atomically. So the last good authorities, and
//! the last good pair of certificate and key, stay in use until new ones are complete.

use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;

use super::pem::Pem;
use super::tls::{self, Identity, Trust};
use crate::events;
use crate::protocol::words::Message;
use crate::sync::Mutex;

/// The TLS options of a URL.
pub(crate) struct TlsOptions {
    /// False with `tls=insecure`: the client accepts any certificate.
    pub(crate) verifies: bool,
    /// `ca=FILE`, in place of the system's authorities.
    pub(crate) authorities: Option<Pem>,
    /// `cert=FILE&key=FILE`
    pub(crate) client: Option<(Pem, Pem)>,
    /// The hosts of the URL.
    pub(crate) hosts: Vec<ServerName<'static>>,
}

/// The TLS settings for all servers of one URL.
pub(crate) struct TlsSettings {
    pub(crate) is_verified: bool,
    /// `None` if the URL names no file. The reader holds the lock, so a file system that hangs
    /// blocks only one thread.
    files: Option<Arc<tokio::sync::Mutex<Loaded>>>,
    configs: Mutex<Configs>,
}

impl TlsSettings {
    /// Builds the settings. The error is a message for a person, and names the file.
    pub(crate) fn new(options: TlsOptions) -> Result<Self, Message> {
        let is_verified = options.verifies;
        let has_files = options.authorities.is_some() || options.client.is_some();

        let trust = if is_verified {
            Trust::new(options.authorities.as_ref())?
        } else {
            Trust::AcceptAnyCertificate
        };
        let identity = options
            .client
            .as_ref()
            .map(|(certificate, key)| tls::identity(certificate, key));
        let loaded = Loaded {
            trust,
            identity: identity.transpose()?,
            options,
        };

        let configs = Mutex::new(loaded.configs()?);
        Ok(Self {
            is_verified,
            files: has_files.then(|| Arc::new(loaded.into())),
            configs,
        })
    }

    /// Returns the settings for a new connection. `is_announced` is true for a server that a
    /// cluster or a sentinel has named.
    pub(crate) async fn config(self: &Arc<Self>, is_announced: bool) -> Arc<ClientConfig> {
        if let Some(files) = &self.files {
            let reading = async {
                let mut loaded = Arc::clone(files).lock_owned().await;
                let settings = Arc::clone(self);
                let read = move || {
                    if loaded.read_again()
                        && let Ok(configs) = loaded.configs()
                    {
                        *settings.configs.lock() = configs;
                    }
                };
                crate::runtime::fallback::spawn_blocking(read).await
            };
            // After a timeout, the reader keeps running, and a later connection gets its result.
            let _ = tokio::time::timeout(FILE_READ_TIMEOUT, reading).await;
        }

        let configs = self.configs.lock();
        Arc::clone(if is_announced {
            &configs.announced
        } else {
            &configs.named
        })
    }
}

/// The last good content of the files, and the trust and identity built from it.
struct Loaded {
    options: TlsOptions,
    trust: Trust,
    identity: Option<Identity>,
}

impl Loaded {
    /// Reads the files, and returns true if something new and usable is in them. Blocks.
    fn read_again(&mut self) -> bool {
        let changes = [self.read_authorities(), self.read_client()];
        for change in &changes {
            if let Err(error) = change {
                events::certificate_file_unusable(&error.to_string());
            }
        }
        changes.contains(&Ok(true))
    }

    fn read_authorities(&mut self) -> Result<bool, Message> {
        let Some(known) = &mut self.options.authorities else {
            return Ok(false);
        };
        let read = known.read_again()?;
        if read == *known {
            return Ok(false);
        }

        self.trust = Trust::new(Some(&read))?;
        *known = read;
        Ok(true)
    }

    fn read_client(&mut self) -> Result<bool, Message> {
        let Some(known) = &mut self.options.client else {
            return Ok(false);
        };
        let read = (known.0.read_again()?, known.1.read_again()?);
        if read == *known {
            return Ok(false);
        }

        self.identity = Some(tls::identity(&read.0, &read.1)?);
        *known = read;
        Ok(true)
    }

    fn configs(&self) -> Result<Configs, Message> {
        let config = |hosts| tls::config(&self.trust, hosts, self.identity.as_ref()).map(Arc::new);
        Ok(Configs {
            named: config(&[])?,
            announced: config(&self.options.hosts)?,
        })
    }
}

struct Configs {
    /// For the servers that the URL names.
    named: Arc<ClientConfig>,
    /// For the servers that a cluster or a sentinel names.
    announced: Arc<ClientConfig>,
}

/// A connection waits this long for the files.
const FILE_READ_TIMEOUT: Duration = Duration::from_millis(500);
