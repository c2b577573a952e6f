//! What messages show of an address.

use std::error::Error as _;

use redsync::Redsync;
use redsync::node::redacted;
use redsync_testkit::addresses_with_secrets;

use crate::support::assert_contains;

#[test]
fn no_text_shows_a_secret_of_an_address() {
    let addresses = addresses_with_secrets();
    assert!(addresses.len() > 1_000, "{}", addresses.len());
    let (mut refused, mut told) = (0, Vec::new());
    for address in &addresses {
        let builder = Redsync::builder().urls([&address.text]);
        let mut shown = format!("{} {builder:?}", redacted(&address.text));
        match builder.build() {
            Ok(redsync) => shown += &format!("{redsync:?} {redsync:#?}"),
            Err(error) => {
                refused += 1;
                shown += &format!("{error} {error:?} {error:#?}");
                assert!(
                    error.source().is_none(),
                    "a source could contain the secret, too"
                );
            }
        }
        if address.found_in(&shown).is_some() {
            told.push(format!("{:?} is shown as {shown}", address.text));
        }
    }
    assert!(
        told.is_empty(),
        "{} secrets are shown:\n{}",
        told.len(),
        told.join("\n")
    );
    assert!(refused > 1_000, "{refused}");
}

#[test]
fn a_semicolon_does_not_turn_tls_off() {
    let error = Redsync::builder()
        .urls(["127.0.0.1:1,password=x;ssl=True"])
        .build()
        .unwrap_err();
    assert_contains(&error, &["not semicolons"]);
}
