//! Detects a password in the wrong part of an address, so that messages can hide it. It looks for
//! names such as `password=`, and for the password options of `redis-cli`.

/// True if a password seems to be appended to `path`, as in `/run/redis.sock,password=…`.
pub(crate) fn has_password(path: &str) -> bool {
    let path = path.to_ascii_lowercase();
    let is_secret = |before: &str| {
        let name = before
            .trim_end()
            .rsplit(|c: char| !c.is_alphanumeric())
            .next()
            .unwrap_or_default();
        name.starts_with("pas") || ["pwd", "auth", "secret", "token", "requirepass"].contains(&name)
    };

    path.match_indices('=')
        .any(|(at, _)| is_secret(&path[..at]))
        || [" -a ", " --pass"]
            .iter()
            .any(|option| path.contains(option))
}

/// Replaces possible secrets in messages.
pub(crate) const HIDDEN: &str = "…";
