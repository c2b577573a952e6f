//! Passwords in parts of an address that have no place for one.

/// True if `path` seems to go on with a password: `/run/redis.sock,password=…`. A path has no place for one.
pub(crate) fn has_password(path: &str) -> bool {
    let path = path.to_ascii_lowercase();
    let is_secret = |before: &str| {
        let name = before.trim_end().rsplit(|c: char| !c.is_alphanumeric()).next().unwrap_or_default();
        name.starts_with("pas") || ["pwd", "auth", "secret", "token", "requirepass"].contains(&name)
    };
    path.match_indices('=').any(|(at, _)| is_secret(&path[..at]))
        || [" -a ", " --pass"].iter().any(|option| path.contains(option))
}

/// Stands for everything that may be a secret.
pub(crate) const HIDDEN: &str = "…";
