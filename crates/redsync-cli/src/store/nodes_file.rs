//! The file that names the nodes of a machine, for commands that have no environment, as under cron.
//!
//! Only the absence of the default file leads to the local store. Any other fault is an error, because a
//! local lock would not exclude other machines.

use std::env;
use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use redsync::node::redacted;
use redsync::redis::{Finding, Severity};

use redsync_proto::words::decoded;

use crate::report::Failure;
use crate::store::node_list::{self, is_quote};
use crate::store::origin::Origin;
use crate::store::settings::{self, Settings};
use crate::text::lease_text::bare;
use crate::text::names::for_shell;
use crate::text::variables;

/// A file with one address or one setting on each line.
pub(crate) struct NodesFile {
    pub(crate) path: PathBuf,
    /// Empty until [`read`](Self::read).
    pub(crate) settings: Settings,
}

/// The addresses of a file, each with the number of its line, and its settings.
type Contents = (Vec<(usize, String)>, Settings);

impl NodesFile {
    /// Returns the file that redsync has to read if nothing else names the nodes.
    pub(crate) fn find() -> Option<Self> {
        let at = |path: PathBuf| Self { path, settings: Settings::default() };
        match env::var_os(VARIABLE) {
            Some(path) => {
                // The name of a file may end in a blank or a quote.
                let is_exact = path.to_str().is_none() || Path::new(&path).exists();
                let path = if is_exact { path } else { variables::read(VARIABLE).unwrap_or_default().into() };
                (path != "none").then(|| at(path.into()))
            }
            None => may_exist(Path::new(DEFAULT)).then(|| at(DEFAULT.into())),
        }
    }

    /// Returns the file if it names the same nodes as `urls`, which are from elsewhere. Its faults do not
    /// matter.
    pub(crate) fn naming(urls: &[String]) -> Option<Self> {
        let origin = |urls: &[String]| Origin::of(&urls.iter().map(|url| redacted(url)).collect::<Vec<_>>());
        let mut file = Self::find().filter(|file| file.path.is_file())?;
        (origin(&file.read().ok()?) == origin(urls)).then_some(file)
    }

    /// Reads the settings, and returns the addresses, at least one. An error quotes nothing from the file.
    pub(crate) fn read(&mut self) -> Result<Vec<String>, Failure> {
        let (addresses, settings) = self.contents()?;
        self.settings = settings;
        Ok(addresses.into_iter().map(|(_, address)| address).collect())
    }

    /// The number of the first line with an address that `is_wanted`.
    pub(crate) fn first_line_with(&self, is_wanted: impl Fn(&str) -> bool) -> Option<usize> {
        // A second reading of a pipe would wait for its writer.
        let (addresses, _) = self.path.is_file().then(|| self.contents().ok())??;
        addresses.into_iter().find(|(_, address)| is_wanted(address)).map(|(line, _)| line)
    }

    fn contents(&self) -> Result<Contents, Failure> {
        let path = self.path.to_string_lossy();
        let mut bytes = Vec::new();
        if let Err(error) =
            File::open(&self.path).and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut bytes))
        {
            return Err(Failure::usage(match error.kind() {
                ErrorKind::PermissionDenied => {
                    format!("cannot read the nodes in {path}: {error}; add this user to the file's group")
                }
                // The variable may hold an address by mistake, which may contain a password.
                _ if path.is_empty() || path.contains([':', '=']) => {
                    format!("{VARIABLE} names no readable file; set it to a path, or to none")
                }
                _ => format!("cannot read the nodes in {path}: {error}"),
            }));
        }
        parse(&bytes).map_err(|reason| Failure::usage(format!("{path}: {reason}")))
    }

    /// Returns a warning if all users can read this file, and one of its `urls` has a password.
    pub(crate) fn exposed_password(&self, urls: &[String]) -> Option<Finding> {
        let is_public = fs::metadata(&self.path).ok()?.mode() & 0o004 != 0;
        (is_public && urls.iter().any(|url| has_password(url))).then(|| {
            let (path, word) = (self.path.display(), for_shell(&self.path.to_string_lossy()));
            Finding::new(
                Severity::Warning,
                "readable_password",
                format!("all users can read the passwords in {path}"),
            )
            .with_fix(format!("give it the group of the users that lock, and chmod 0640 {word}"))
        })
    }
}

/// True if `url` has a password before its `@`, or in a parameter. A lone word there may be a user.
fn has_password(url: &str) -> bool {
    let authority = url.split_once("://").and_then(|(_, rest)| rest.split(['/', '?']).next());
    let login = authority.and_then(|authority| authority.rsplit_once('@')?.0.split_once(':'));
    login.is_some_and(|(_, password)| !password.is_empty()) || has_password_parameter(url)
}

fn has_password_parameter(url: &str) -> bool {
    ["password=", "pass=", "auth="].iter().any(|name| url.to_ascii_lowercase().contains(name))
}

/// True unless the file is certainly absent. A link without a target counts, and so does a directory that
/// this user cannot search.
fn may_exist(path: &Path) -> bool {
    match fs::symlink_metadata(path).map_err(|error| error.kind()) {
        Err(ErrorKind::NotFound) => {
            path.parent().is_some_and(|parent| parent.is_symlink() && !parent.exists())
        }
        Err(ErrorKind::NotADirectory) => false,
        _ => true,
    }
}

fn parse(bytes: &[u8]) -> Result<Contents, String> {
    if bytes.len() as u64 > MAX_BYTES {
        return Err(format!("it is longer than {} KiB, so it is no list of nodes", MAX_BYTES / 1024));
    }
    // A comment may be in any encoding.
    let text = decoded(bytes).unwrap_or_else(|| String::from_utf8_lossy(bytes).into_owned());
    let (mut addresses, mut settings) = (Vec::new(), Settings::default());
    for (number, line) in (1..).zip(text.replace("\r\n", "\n").split(['\n', '\r'])) {
        let mut marks = line.match_indices('#').map(|(at, _)| &line[..at]);
        let before = marks.find(|before| before.is_empty() || before.ends_with(char::is_whitespace));
        if before.is_some_and(|before| {
            !before.contains('#')
                && (before.to_lowercase().contains("sqlite:") || has_password_parameter(before))
        }) {
            return Err(format!(
                "line {number}: its # may belong to a path or password; give a comment a line of its own"
            ));
        }
        let line = before.unwrap_or(line);
        if line.contains(['\0', char::REPLACEMENT_CHARACTER]) {
            return Err(format!("line {number} is neither UTF-8 nor UTF-16"));
        }
        let at_line = |reason: &str| format!("line {number}: {reason}");
        if let Some(setting) = setting_in(line).map_err(|reason| at_line(&reason))? {
            if settings.clone().or(&setting) != setting.clone().or(&settings) {
                return Err(at_line("an earlier line has another value for this setting; keep one of them"));
            }
            settings = settings.or(&setting);
            continue;
        }
        let found = node_list::split(line).map_err(at_line)?;
        addresses.extend(found.into_iter().map(|address| (number, address.to_owned())));
    }
    if addresses.is_empty() {
        return Err("it names no node; write one URL on each line, such as redis://HOST".to_owned());
    }
    Ok((addresses, settings))
}

/// Returns the setting in a line such as `REDSYNC_PREFIX=prod:`, or `None` for any other line.
///
/// Versions without settings take such a line for an invalid address, so they refuse the file.
fn setting_in(line: &str) -> Result<Option<Settings>, String> {
    let line = line.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    let line = line.strip_prefix("export ").map_or(line, str::trim_start);
    let Some((word, rest)) = line.find(['=', ' ', '\t']).map(|at| line.split_at(at)) else { return Ok(None) };
    // Also recognizes other spellings, such as that of the option, in order to name the right one.
    let meant = bare(word).trim_start_matches('-').replace('-', "_").to_ascii_uppercase();
    let is_meant = |name: &&str| *name == meant || name.strip_prefix("REDSYNC_") == Some(&meant);
    let Some(name) = settings::NAMES.into_iter().find(is_meant) else {
        // A connection string may begin with a host such as `redsync-prod`, but has a comma before its `=`.
        let is_variable = meant.starts_with("REDSYNC_") && !meant.contains(',') && rest.starts_with('=');
        if is_variable && meant != node_list::NODES {
            return Err(format!("it is no setting of this file; use {}", settings::NAMES.join(", ")));
        }
        return Ok(None);
    };
    let Some(value) = rest.trim_start().strip_prefix('=').filter(|_| word == name).map(str::trim) else {
        return Err(format!("it is neither a URL nor a setting; write {name}=VALUE"));
    };
    let is_quoted = value.len() > 1 && value.starts_with(is_quote) && value.ends_with(is_quote);
    if !is_quoted && value.contains(|c: char| is_quote(c) || c.is_whitespace()) {
        return Err(format!(
            "the value of {name} has a blank or an open quote; put it into quotes, with no blank before a #"
        ));
    }
    let mut setting = Settings::default();
    setting.set(name, bare(value)).map_err(|reason| format!("{name}: {reason}"))?;
    Ok(Some(setting))
}

pub(crate) const VARIABLE: &str = "REDSYNC_NODES_FILE";

const DEFAULT: &str = "/etc/redsync/nodes";

const MAX_BYTES: u64 = 64 * 1024;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_user_or_a_password_file_is_no_password() {
        for url in
            ["redis://:p@h", "unix://ann:p@/s", "redis://h?auth=p", "redis+sentinel://h/m?sentinelPassword=p"]
        {
            assert!(has_password(url), "{url}");
        }
        for url in
            ["redis://ann:@h", "redis://ann@h:1?password_file=/p", "redis://h:1?user=a@b", "unix:///a:b@c"]
        {
            assert!(!has_password(url), "{url}");
        }
    }

    #[test]
    fn a_host_may_begin_like_a_setting() {
        for line in ["redsync-prod.example:6380,password=p", "REDSYNC_1:6379,ssl=True,password=p"] {
            assert_eq!(setting_in(line), Ok(None), "{line}");
        }
        for line in ["REDSYNC_PERFIX=a,b", "redsync-perfix=a"] {
            assert!(setting_in(line).is_err(), "{line}");
        }
    }

    #[test]
    fn a_link_without_a_target_is_not_an_absent_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        fs::write(path("file"), "").unwrap();
        symlink("missing", path("link")).unwrap();
        assert_eq!(["file", "link", "link/nodes"].map(|name| may_exist(&path(name))), [true; 3]);
        assert_eq!(["missing", "missing/nodes", "file/nodes"].map(|name| may_exist(&path(name))), [false; 3]);
    }
}
