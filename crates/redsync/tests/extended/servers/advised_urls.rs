//! Each URL in the manual's tables of providers, on that provider's imitation. Most imitations have no TLS,
//! so they get `redis://` in place of `rediss://`, and no `ca=`.

use std::fs;

use redsync::Redsync;
use redsync::inspect::Search;
use redsync::node::{Expiry, Node};
use redsync::redis::{RedisNode, Severity};
use redsync_testkit::{Imitation, Provider, secs, temporary_directory};

use crate::support::{assert_taken, patient_builder};

const SERVERS: &str = include_str!("../../../../../docs/reference/servers.md");
const INTERNALS: &str = include_str!("../../../../../docs/internals/servers.md");
const HEADING: &str = "| service | URL | failover guard |";

#[tokio::test(flavor = "multi_thread")]
async fn each_advised_url_grants_a_lock_and_has_the_failover_guard_if_its_row_says_so() {
    let rows = [rows_of(SERVERS, HEADING), rows_of(INTERNALS, HEADING)].concat();
    assert!(rows.len() > 20);

    for row in rows {
        let [service, url, guard, ..] = row[..] else {
            panic!("{row:?}");
        };
        if ["do not use", "not recommended"].contains(&url) {
            continue;
        }

        let url = url.trim_matches('`');
        assert_works_on(service, url, guard == "on").await;
        if guard == "optional" {
            let separator = if url.contains('?') { '&' } else { '?' };
            assert_works_on(service, &format!("{url}{separator}failover=on"), true).await;
        }
    }
}

/// Only `docs/production.md` says when to add that parameter.
#[test]
fn no_advised_url_turns_the_failover_guard_on_by_a_parameter() {
    let rows = rows_of(SERVERS, HEADING);

    assert!(rows.iter().any(|row| row[2] == "optional"));
    for row in rows {
        assert!(!row[1].contains("failover=on"), "{row:?}");
    }
}

async fn assert_works_on(service: &str, advised: &str, has_guard: bool) {
    for provider in providers_of(service) {
        println!("{service}: {advised}, on {provider:?}");
        let (imitation, directory) = (provider.start(), temporary_directory());
        let url = fill_in(advised, &imitation, directory.path());
        assert_works(&url, &imitation, has_guard).await;
    }
}

async fn assert_works(url: &str, imitation: &Imitation, has_guard: bool) {
    let node = RedisNode::open(url).unwrap();
    assert_eq!(node.may_fail_over(), has_guard, "{url}");
    let client = || -> Redsync { patient_builder().urls([url]).build().unwrap() };
    if has_guard {
        // This writes each primary's marker, so that the test can skip the first pause.
        client()
            .list(&Search::matching("none").unwrap())
            .await
            .unwrap();
        let servers = imitation.servers().iter();
        let primaries = servers.filter(|it| it.info("replication").contains("role:master"));
        primaries.for_each(|primary| primary.age_markers());
    }

    let examined = node.examine(Expiry::new(secs(8)).unwrap(), None, has_guard);
    let findings = examined.await.unwrap().findings;
    assert!(
        findings.iter().all(|it| it.severity < Severity::Error),
        "{findings:?}"
    );
    let guard = client().mutex("name").lock_now().await.unwrap();
    assert_taken(&client().mutex("name")).await;
    guard.unlock().await.unwrap();
}

fn providers_of(service: &str) -> Vec<Provider> {
    use Provider::*;
    let has = |word| service.contains(word);
    match service.split([' ', ',']).next().unwrap() {
        "ElastiCache" if has("Serverless") => vec![ElastiCacheServerless],
        "ElastiCache" | "Memorystore" if !has("cluster") => vec![ElastiCache],
        "ElastiCache" | "Memorystore" | "MemoryDB" => vec![ElastiCacheCluster],
        "Azure" if has("Contributor") => vec![AzureCache],
        "Azure" if has("Cache") => vec![AzureStandard],
        "Azure" if has("Premium") => vec![AzurePremium, AzureCluster],
        "Azure" | "Redis" if has("OSS") => vec![RedisEnterpriseCluster],
        "Azure" | "Redis" => vec![RedisEnterprise],
        "Upstash" => vec![Upstash],
        "Heroku" => vec![Heroku],
        "Kvrocks" => vec![Kvrocks],
        "Dragonfly" => vec![Dragonfly],
        "twemproxy" => vec![Twemproxy],
        "Envoy" => vec![Envoy, Predixy],
        "miniredis" => vec![Miniredis],
        "fakeredis" => vec![Fakeredis],
        // They pass bytes on, and have no URL of their own.
        "HAProxy" => Vec::new(),
        _ => panic!("no imitation of {service}"),
    }
}

/// Gives the `advised` URL the imitation's address, login and certificate.
fn fill_in(advised: &str, imitation: &Imitation, directory: &std::path::Path) -> String {
    let own = imitation.url();
    let (own, own_query) = own.split_once('?').unwrap_or((&own, ""));
    let (own_scheme, authority) = own.split_once("://").unwrap();
    let (scheme, rest) = advised.split_once("://").unwrap();
    let scheme = match own_scheme.starts_with("rediss") {
        true => scheme.to_owned(),
        false => scheme.replace("rediss", "redis"),
    };

    let mut authority = authority.to_owned();
    let own_ca = own_query.split('&').filter(|it| it.starts_with("ca="));
    let mut parameters: Vec<_> = own_ca.map(str::to_owned).collect();
    for parameter in rest.split(['?', '&']).skip(1) {
        match parameter {
            "ca=FILE" => {}
            "password_file=PATH" => {
                let (login, host) = authority.split_once('@').unwrap();
                let (user, password) = login.split_once(':').unwrap();
                let file = directory.join("password");
                fs::write(&file, password).unwrap();
                parameters.push(format!("password_file={}", file.display()));
                authority = format!("{user}@{host}");
            }
            _ => parameters.push(parameter.to_owned()),
        }
    }
    let url = format!("{scheme}://{authority}?{}", parameters.join("&"));
    url.trim_end_matches('?').to_owned()
}

/// Returns the cells of each row of the table that has this `heading`.
fn rows_of<'a>(page: &'a str, heading: &str) -> Vec<Vec<&'a str>> {
    let lines = page.lines().skip_while(|line| !line.starts_with(heading));
    let rows = lines.skip(2).take_while(|line| line.starts_with('|'));
    let cells = |row: &'a str| row.trim_matches('|').split('|').map(str::trim).collect();
    rows.map(cells).collect()
}
