//! Checks the syntax of host names and ports, without a lookup. Redaction relies on these checks to
//! tell a host from a misplaced password.

/// True for `HOST`, `HOST:PORT` and the same with an IPv6 address in brackets.
pub(crate) fn is_host(text: &str) -> bool {
    let (is_valid_name, port) = match text.strip_prefix('[').and_then(|text| text.split_once(']')) {
        Some((address, port)) => (address.parse::<std::net::Ipv6Addr>().is_ok(), port),
        None => {
            let (name, port) = text.split_at(text.find(':').unwrap_or(text.len()));
            (is_host_name(name), port)
        }
    };

    is_valid_name
        && (port.is_empty()
            || port
                .strip_prefix(':')
                .is_some_and(|port| port.parse::<u16>().is_ok()))
}

/// True if `text` has only letters, digits, `-`, `.` and `_`, and is not empty.
pub(crate) fn is_host_name(text: &str) -> bool {
    !text.is_empty()
        && text
            .chars()
            .all(|letter| letter.is_alphanumeric() || "-._".contains(letter))
}
