//! Defines the path of a store and the mode of its files, and the `sqlite://` URL that gives both.

use std::path::{Path, PathBuf};

use crate::node::url::secret::has_password;
use crate::node::{InvalidUrl, url};
use crate::sys;

/// Returns the path that a URL names, and the mode of the store's files.
pub(super) fn parse_url(text: &str) -> Result<(PathBuf, Access), InvalidUrl> {
    let url = &*url::read(text)?;
    let refuse = |reason| Err(InvalidUrl::new(url, reason));

    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let rest = if scheme.eq_ignore_ascii_case("sqlite") {
        rest
    } else {
        ""
    };
    let (path, parameters) = rest
        .split_once('?')
        .map_or((rest, None), |(path, rest)| (path, Some(rest)));

    let Some(path) = sys::path_in_url(path) else {
        return Err(InvalidUrl::new(
            url,
            format!(
                "write sqlite:// and an absolute path: sqlite://{}",
                sys::EXAMPLE_PATH
            ),
        ));
    };
    if has_password(path) && !Path::new(path).exists() {
        return refuse("sqlite:// does not take a password");
    }

    let Some(parameters) = parameters else {
        return Ok((path.into(), Access::Private));
    };
    let Some(mode) = parameters.strip_prefix("mode=") else {
        return refuse("the only parameter of sqlite:// is mode, as in ?mode=0660");
    };
    let mode = match mode.trim_prefix('0') {
        "600" => 0o600,
        "660" => 0o660,
        "666" => 0o666,
        _ => {
            return refuse(
                "its mode must be 0600, 0660 or 0666, because a store's users have to read and write it",
            );
        }
    };

    Ok((path.into(), Access::Shared(mode)))
}

/// Where a store is, and who may use it.
#[derive(Clone, Debug)]
pub(super) struct Location {
    pub(super) path: PathBuf,
    pub(super) access: Access,
    /// True for the store of all users of this machine. The node creates and checks its directory
    /// too.
    pub(super) is_machine_wide: bool,
}

/// The mode of a store's files.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Access {
    /// 0600 for new files. An older file that other users may write to keeps its mode.
    Private,
    /// This mode, for existing files too.
    Shared(u32),
}

/// The file name of the machine-wide store, within its directory.
pub(super) const MACHINE_FILE: &str = "locks.db";
