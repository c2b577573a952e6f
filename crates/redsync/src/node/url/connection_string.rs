//! Converts a connection string of Azure or StackExchange.Redis into a URL. It looks like this:
//! `HOST:6380,password=PASSWORD,ssl=True`.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::host::is_host;
use super::parameters::{Meaning, Setting};
use crate::protocol::words::Message;

/// Returns the URL that a connection string stands for. The error is the reason why it is invalid,
/// and quotes no value.
pub(in crate::node) fn url(text: &str) -> Result<String, Message> {
    let refuse = |reason: &str| Message::new(reason).with_fix(AS_URL);

    let mut hosts = Vec::new();
    let mut user = "";
    let mut password = "";
    let mut database = "";
    let mut has_tls = None;
    let mut parameters = Vec::new();
    for part in text
        .split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
    {
        let Some((name, value)) = part.split_once('=') else {
            hosts.push(part);
            continue;
        };
        let value = value.trim();

        // If `;ssl=` were taken as part of the value, the password would be sent without TLS.
        if value
            .to_ascii_lowercase()
            .replace(' ', "")
            .contains(";ssl=")
        {
            return Err(refuse(
                "the options of a connection string must be separated by commas, not semicolons",
            ));
        }

        match name.trim().to_ascii_lowercase().as_str() {
            "password" => password = value,
            "user" => user = value,
            "defaultdatabase" => database = value,
            "ssl" if value == "1" || value.eq_ignore_ascii_case("true") => has_tls = Some(true),
            "ssl" if value == "0" || value.eq_ignore_ascii_case("false") => has_tls = Some(false),
            name if IGNORED_OPTIONS.contains(&name) => {}
            name => match Meaning::lookup(name) {
                // A connection string has no percent-encoding in its login.
                Some((name, Meaning::Sets(setting))) if setting.is_login() => {
                    parameters.push(format!(
                        "{name}={}",
                        utf8_percent_encode(value, NON_ALPHANUMERIC)
                    ));
                }
                Some((name, Meaning::Sets(Setting::Primary))) => {
                    return Err(refuse(&format!(
                        "{name} is for sentinels, which need redis+sentinel://HOST,HOST/NAME"
                    )));
                }
                Some((_, Meaning::Tuning)) => {}
                Some((name, _)) if name != "ssl" => parameters.push(format!("{name}={value}")),
                _ => {
                    return Err(refuse(
                        "a connection string takes user, password, ssl, defaultDatabase and a URL's parameters",
                    ));
                }
            },
        }
    }

    let host = match hosts.as_slice() {
        // Any other word could be the end of a password with a comma.
        [host] if is_host(host) && (host.contains(['.', ':']) || *host == "localhost") => *host,
        [_, _, ..] => {
            return Err(refuse(
                "a connection string can name only one host, such as HOST:6379",
            ));
        }
        _ => {
            return Err(refuse(
                "it has no scheme, and does not begin with HOST:PORT",
            ));
        }
    };
    if !database.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(refuse("its defaultDatabase is not a number"));
    }

    let lacks_port = host
        .rsplit(']')
        .next()
        .is_some_and(|rest| !rest.contains(':'));
    // Azure serves TLS on port 6380. The password must not be sent to that port in plain text.
    let has_tls = has_tls.unwrap_or_else(|| host.ends_with(":6380"));
    let scheme = if has_tls { "rediss" } else { "redis" };
    let port = if !lacks_port {
        ""
    } else if has_tls {
        ":6380"
    } else {
        ":6379"
    };

    let [user, password] = [user, password].map(|text| utf8_percent_encode(text, NON_ALPHANUMERIC));
    let parameters = parameters.join("&");
    let slash = if database.is_empty() { "" } else { "/" };
    let question_mark = if parameters.is_empty() { "" } else { "?" };
    Ok(format!(
        "{scheme}://{user}:{password}@{host}{port}{slash}{database}{question_mark}{parameters}"
    ))
}

/// How to write an address that was not understood.
pub(crate) const AS_URL: &str =
    "write a URL: redis://:PASSWORD@HOST:PORT, or rediss://:PASSWORD@HOST:PORT for TLS";

/// Options that only tune StackExchange.Redis.
const IGNORED_OPTIONS: [&str; 10] = [
    "abortconnect",
    "allowadmin",
    "asynctimeout",
    "checkcertificaterevocation",
    "connectretry",
    "name",
    "resolvedns",
    "responsetimeout",
    "sslprotocols",
    "synctimeout",
];

#[cfg(test)]
mod tests {
    use super::url;

    #[test]
    fn a_connection_string_stands_for_a_url() {
        for (text, meant) in [
            (
                "h.example:6380,password=a+b/c=,ssl=True,abortConnect=False",
                "rediss://:a%2Bb%2Fc%3D@h.example:6380",
            ),
            (
                "h.example:6379, password = p , ssl=false, defaultDatabase=3",
                "redis://:p@h.example:6379/3",
            ),
            (
                "h.example,ssl=true,user=ann,password=p",
                "rediss://ann:p@h.example:6380",
            ),
            ("h.example:6380,password=p", "rediss://:p@h.example:6380"),
            (
                "h.example:1,username=a+b,password_file=/p,protocol=resp2,connectTimeout=5",
                "redis://:@h.example:1?username=a%2Bb&password_file=/p&protocol=resp2",
            ),
            ("h.example:1,password=p,ssl=1", "rediss://:p@h.example:1"),
            (
                "h.example:6380,password=p,ssl=0",
                "redis://:p@h.example:6380",
            ),
            ("localhost,password=p", "redis://:p@localhost:6379"),
            (
                "[::1],password=p,failover=on",
                "redis://:p@[::1]:6379?failover=on",
            ),
        ] {
            assert_eq!(url(text).as_deref(), Ok(meant), "{text}");
        }
    }

    #[test]
    fn an_uncertain_connection_string_is_refused_with_the_form_of_a_url() {
        for text in [
            "a.example:1,b.example:1,password=hunter2",
            "password=hunter2",
            "hunter2,ssl=True",
            "h.example:1,pasword=hunter2",
            "h.example:1,ssl=hunter2",
            "h.example:1,password=p,defaultDatabase=hunter2",
            "h.example:1,serviceName=main,password=hunter2",
        ] {
            let reason = url(text).unwrap_err().to_string();
            assert!(
                reason.contains("redis://:PASSWORD@HOST:PORT") && !reason.contains("hunter2"),
                "{reason}"
            );
        }
    }
}
