//! Tests what each form of a URL means, and why the others are refused. No test connects.

use super::*;
use crate::node::url;

/// Returns everything that the client takes from `text`, or the message of its refusal.
fn meaning(text: &str) -> Result<String, String> {
    let text = &*url::read(text).map_err(|error| error.to_string())?;
    let way = |endpoint: &Endpoint| match endpoint {
        Endpoint::Unix(path) => path.display().to_string(),
        _ => format!(
            "{:?} {} {}",
            endpoint.host_and_port(),
            endpoint.has_tls(),
            endpoint.is_verified()
        ),
    };
    let ways = |endpoints: &[Endpoint]| endpoints.iter().map(way).collect::<Vec<_>>().join(",");
    let who = |login: &Login| {
        let Login {
            user,
            password,
            password_file,
            database,
            is_resp2,
            ..
        } = login;
        format!("{user:?} {password:?} {password_file:?} db{database} resp2={is_resp2}")
    };
    if let Some(members) = cluster(text).map_err(|error| error.to_string())? {
        let Members {
            seeds,
            login,
            label,
            failover,
            replicas,
            ..
        } = members;
        return Ok(format!(
            "{label} {} {} {failover:?} {replicas}",
            ways(&seeds),
            who(&login)
        ));
    }
    let Address {
        target,
        login,
        label,
        failover,
        replicas,
        ..
    } = parse(text).map_err(|error| error.to_string())?;
    let target = match target {
        Target::Server(endpoint) | Target::Member(endpoint) => way(&endpoint),
        Target::SentinelPrimary(watched) => {
            format!(
                "{} {} {}",
                ways(&watched.sentinels),
                watched.primary,
                who(&watched.login)
            )
        }
    };
    Ok(format!(
        "{label} {target} {} {failover:?} {replicas}",
        who(&login)
    ))
}

#[test]
fn each_part_of_a_url_reaches_the_client() {
    for (url, part) in [
        (
            "redis://h",
            r#"redis://h Some(("h", 6379)) false true None None None db0 resp2=false Never 0"#,
        ),
        (
            "valkey://a%40b:p%3A+@[::1]:7000/2",
            r#"Some(("::1", 7000)) false true Some("a@b") Some("p:+") None db2"#,
        ),
        ("redis://:p@ss:w@h", r#"None Some("p@ss:w")"#),
        ("redis://h?password=a+b%2B", r#"None Some("a b+")"#),
        ("redis://ann:@h", r#"Some("ann") Some("") None"#),
        ("redis://default@h", r#"Some("default") None None"#),
        (
            "redis://ann@h?password_file=/no/such",
            r#"Some("ann") None Some("/no/such")"#,
        ),
        ("redis://h?protocol=2", "resp2=true"),
        ("rediss://h?tls=insecure", "6379)) true false"),
        (
            "redis+unix:///a%20b?db=2&failover=3s",
            "/a b None None None db2 resp2=false Possible(Some(3s))",
        ),
        (
            "redis+cluster://a,b:1?replicas=2",
            r#"6379)) false true,Some(("b", 1))"#,
        ),
        ("redis://h?replicas=0", "Never 0"),
        ("redis+cluster://a?failover=off&replicas=0", "Off 0"),
        ("redis://h?failover=true", "Possible(None)"),
        ("redis://h?failover=1", "Possible(None)"),
        ("redis://h?failover=false", "Off"),
        ("redis://h?failover=0", "Off"),
        ("redis+cluster://a?failover=off", "Off"),
        (
            "redis+sentinel://a/7",
            r#"26379)) false true 7 None None None db0 resp2=false None None None db0"#,
        ),
        ("redis+sentinel://a/m", "Possible(None)"),
        (
            "redis+sentinel://:p@a/m?sentinel_password=a#b@c",
            r#"m None Some("a#b@c")"#,
        ),
        (
            "redis+sentinel://:p@a/m/2?sentinel_user=s&sentinel_password_file=/f&protocol=2",
            r#"m Some("s") None Some("/f") db0 resp2=true None Some("p") None db2 resp2=true"#,
        ),
    ] {
        let meaning = meaning(url).unwrap();
        assert!(meaning.contains(part), "{url}: {meaning}");
    }
}

#[test]
fn the_forms_of_other_clients_mean_the_same_as_ours() {
    // Each line is a URL of ours, and then the others.
    let forms = "
        redis://h/2 redis://h?db=2 redis://h/?database=2 redis://h?dbindex=2 redis://h/2/?db=02&db=2 tcp://h?database=2 REDIS://h/2
        redis://ann:p@h redis://h?username=ann&password=p redis://ann@h?password=p redis://:p@h?user=ann redis://ann:p@h?pass=p
        redis://ann:p@h redis://ann:@h?auth=p redis://ann:p@h?password=&username=
        redis://a%40b:p%40q@h redis://h?username=a@b&password=p@q
        redis://ann:@h redis://h?username=ann redis://ann@h?username=ann
        redis://h redis://:@h redis://@h/ redis://h: redis://h? redis://h?protocol=3 redis://h?protocol=RESP3 redis://h?ssl=false
        redis://h redis://h?family=0&timeout=5s&dial_timeout=3&read_timeout=-1&socket_timeout=0.5&health_check_interval=30
        redis://h redis://h?client_name=a@b&decode_responses=True&pool_size=9&max_connections=9&clientName=a&connectTimeout=1
        redis://h?protocol=2 redis://h?protocol=resp2
        rediss://h redis://h?ssl=true redis://h?tls=1 tls://h redis+ssl://h redis+tls://h rediss://h?ssl=True
        rediss://h rediss://h?ssl_cert_reqs=required rediss://h?ssl_cert_reqs=CERT_REQUIRED&ssl_check_hostname=true
        rediss://h rediss://h?ssl_cert_reqs=optional rediss://h?skip_verify=false rediss://h?verifyPeer=FULL
        rediss://h?tls=insecure rediss://h/#insecure rediss://h?protocol=resp3#insecure redis://h?ssl=true&tls=insecure
        rediss://h?tls=insecure rediss://h?ssl_cert_reqs=none rediss://h?ssl_cert_reqs=CERT_NONE&ssl_check_hostname=False
        rediss://h?tls=insecure rediss://h?skip_verify=true rediss://h?verifyPeer=NONE rediss://h?verifyPeer=false
        rediss://h?tls=insecure tls://h?ssl[verify_peer]=0&ssl%5Bverify_peer_name%5D=0
        redis+unix:///s unix:///s unix:/s redis-socket:///s redis+socket:///s socket:///s
        redis+unix:///s?db=2&password=p unix://:p@/s?db=2 redis+socket://:p@/s?virtual_host=2 unix:///s?pass=p&database=2
        redis+sentinel://a,b/m redis-sentinel://a,b#m redis-sentinel://a,b/#m redis-sentinel://a,b/m redis+sentinel://a,b#m
        redis+sentinel://:p@a,b/m/2 redis-sentinel://:p@a,b/2#m redis-sentinel://:p@a,b/2?sentinelMasterId=m
        redis+sentinel://:p@a,b/m/2 redis+sentinel://a/m?addr=b&db=2&password=p redis-sentinel://:p@a,b?database=2#m
        rediss+sentinel://a/m?tls=insecure rediss-sentinel://a?verifyPeer=NONE#m rediss+sentinel://a/m#insecure
        redis+sentinel://a/m?sentinel_user=s&sentinel_password=p redis+sentinel://a/m?sentinelUsername=s&sentinelPassword=p
        redis+cluster://a,b:1 redis-cluster://a,b:1 redis+cluster://a,b:1/0 redis+cluster://a/?addr=b:1&db=0
        rediss+cluster://:p@a redis+cluster://a?ssl=true&password=p
        redis://ann:@h.example:1/2?password_file=/f h.example:1,username=ann,password_file=/f,db=2,connectTimeout=5
    ";
    for line in forms.trim().lines() {
        let mut urls = line.split_whitespace();
        let ours = urls.next().unwrap();
        let meant = meaning(ours).unwrap();
        for url in urls {
            assert_eq!(meaning(url), Ok(meant.clone()), "{url}");
            assert_eq!(
                url::redacted(url).split('?').next(),
                meant.replace('?', " ").split(' ').next(),
                "{url}"
            );
        }
    }
}

#[test]
fn a_refusal_names_the_cause_and_what_to_write() {
    for (url, said) in [
        (
            "redis://hunter2@h?username=ann",
            "may be a password or a user",
        ),
        ("redis://h/1?db=2", "db and its path contradict each other"),
        (
            "redis://h?db=1&database=2",
            "db and database contradict each other",
        ),
        ("redis://h?db=1&db=2", "it gives db two values"),
        (
            "redis://ann:p@h?username=bob",
            "username and the user before its @ contradict",
        ),
        (
            "redis://:hunter2@h?password=p",
            "password and the password before its @ contradict",
        ),
        (
            "redis://:hunter2@h?password_file=/f",
            "and password_file contradict",
        ),
        (
            "redis+sentinel://h/m?sentinel_password=hunter2&sentinel_password_file=/f",
            "contradict",
        ),
        (
            "redis+sentinel://h/m?master_name=n",
            "master_name and its path contradict",
        ),
        ("rediss://h?ssl=false", "its scheme and ssl contradict"),
        (
            "rediss://h?ssl_cert_reqs=required#insecure",
            "#insecure and ssl_cert_reqs contradict",
        ),
        (
            "rediss://h?skip_verify=true&ssl_ca_certs=/f",
            "with skip_verify, no certificate is checked",
        ),
        (
            "redis://h?ssl_cert_reqs=none",
            "ssl_cert_reqs is for TLS, which redis:// does not use; write rediss://",
        ),
        ("redis+cluster://h?ca=/f", "write rediss+cluster://"),
        ("redis://h/#insecure", "write rediss://"),
        ("unix:///s?ssl=true", "a unix socket has no TLS; remove ssl"),
        (
            "rediss://h?verifyPeer=CA",
            "verifyPeer must turn certificate verification fully on or fully off",
        ),
        (
            "rediss://h?ssl_check_hostname=false",
            "remove ssl_check_hostname",
        ),
        (
            "rediss://h?skip_verify=hunter2",
            "skip_verify must be true or false",
        ),
        (
            "rediss://h?ssl_password=hunter2",
            "no parameter ssl_password; decrypt the key",
        ),
        ("rediss://h?ssl_ca_path=/d", "ca=FILE"),
        ("redis://h?protocol=4", "protocol must be 2 or 3"),
        ("redis://h?db=", "db must be a database number"),
        ("redis://h?password_file=", "password_file must name a file"),
        (
            "redis://h?keyPrefix=a:",
            "no parameter keyPrefix; remove it, and begin each lock's name",
        ),
        ("redis://h?redis_cluster=1", "redis+cluster://HOST,HOST"),
        ("redis://h?addr=b:1", "addr names a second server"),
        (
            "redis://h?master_name=m",
            "master_name is for sentinels; write redis+sentinel://",
        ),
        (
            "redis://h?sentinel_password=hunter2",
            "sentinel_password is for sentinels",
        ),
        ("redis-sentinel://h/0", "names no primary"),
        ("redis+cluster://h?db=1", "only in database 0 of a cluster"),
        (
            "redis:///run/redis.sock",
            "for a socket, write redis+unix:///",
        ),
        (
            "redis://h?socket_colour=red",
            "\"socket_colour\" is not one of its parameters",
        ),
        (
            "redis://h?auth[]=ann&auth[]=hunter2",
            "\"auth[]\" is not one of its parameters",
        ),
        ("redis://h?password=a&hunter=2", "write %26 for an & in it"),
        ("redis://h?hunter==", "an unknown parameter"),
        ("redis://h?password=a#hunter2", "write %23"),
        (
            "redis://h?password=hunter2;ssl=true",
            "write & between parameters",
        ),
        ("redis://h?timeout=5;db=2", "write & between parameters"),
        ("redis://a?timeout=5,redis://b", "more than one URL"),
        (
            "redis://ann:p@hunter2?timeout=5@h",
            "percent-encode a password",
        ),
    ] {
        let message = meaning(url).unwrap_err();
        assert!(
            message.contains(said) && !message.contains("hunter"),
            "{url}: {message}"
        );
    }
}

#[test]
fn a_label_does_not_show_the_end_of_a_password_as_a_primarys_name() {
    let label = parse("redis+sentinel://ann:12/hunter2@h").unwrap().label;
    assert!(!label.contains("hunter2"), "{label}");
}

#[test]
#[cfg(has_testkit)]
fn each_url_of_the_manual_is_valid() {
    let page = std::fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/urls.md"
    ))
    .unwrap();
    let page = page + include_str!("../../../../manual/urls.md");
    let words = page.split(|letter: char| letter.is_whitespace() || "`'".contains(letter));
    let urls: Vec<&str> = words
        .filter(|word| word.contains("://") && !word.ends_with("//"))
        .collect();
    assert!(urls.len() > 15, "{urls:?}");
    for url in urls {
        let meaning = meaning(&url.replace("PORT", "1"));
        assert!(
            meaning
                .as_ref()
                .err()
                .is_none_or(|error| error.contains("cannot read /etc/")),
            "{meaning:?}"
        );
    }
}
