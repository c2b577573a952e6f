//! A service reads its lock options from its configuration.

use redsync::{LockOptions, Wait};
use redsync_testkit::secs;
use serde_json::{Value, json};

#[track_caller]
fn assert_reads(configuration: Value, expected: &LockOptions) {
    let read: LockOptions = serde_json::from_value(configuration).unwrap();
    assert_eq!(format!("{read:?}"), format!("{expected:?}"));
}

#[test]
fn each_key_sets_the_option_of_its_name() {
    let (new, time) = (LockOptions::new, secs(90));
    for (key, value, expected) in [
        ("wait", json!("1m30s"), new().wait(time)),
        ("expiry", json!("1m30s"), new().expiry(time)),
        ("max_hold", json!("1m30s"), new().max_hold(time)),
        ("hold_at_least", json!("1m30s"), new().hold_at_least(time)),
        ("lock_delay", json!("1m30s"), new().lock_delay(time)),
        (
            "fence_retention",
            json!("1m30s"),
            new().fence_retention(time),
        ),
        ("owner", json!("web-1"), new().owner("web-1")),
        ("payload", json!("a note"), new().payload("a note")),
        ("renew", json!(false), new().renew(false)),
        ("barging", json!(true), new().barging(true)),
        ("restart_guard", json!(true), new().restart_guard(true)),
        ("confirm_grants", json!(true), new().confirm_grants(true)),
        (
            "repair_on_extend",
            json!(false),
            new().repair_on_extend(false),
        ),
        ("fail_fast", json!(false), new().fail_fast(false)),
        ("drift_factor", json!(0.1), new().drift_factor(0.1)),
        ("timeout_factor", json!(0.1), new().timeout_factor(0.1)),
    ] {
        assert_reads(json!({ key: value }), &expected);
        assert_reads(json!({ key: null }), &new());
    }
}

#[test]
fn a_wait_of_zero_is_one_try_as_for_the_command() {
    assert_reads(
        json!({ "wait": "0s" }),
        &LockOptions::new().wait(Wait::tries(1)),
    );
}

#[test]
fn an_unknown_key_or_a_bad_value_is_named() {
    for (key, value) in [
        ("expiri", json!("8s")),
        ("expiry", json!(8)),
        ("expiry", json!("8")),
        ("expiry", json!("1ms")),
        ("wait", json!("soon")),
        ("max_hold", json!("1s")),
        ("fence_retention", json!("1s")),
        ("renew", json!("maybe")),
        ("drift_factor", json!(2)),
        ("timeout_factor", json!(0)),
        ("owner", json!("two words")),
        ("payload", json!("")),
    ] {
        let error = serde_json::from_value::<LockOptions>(json!({ key: value })).unwrap_err();
        let text = error.to_string();
        let starts = [format!("invalid {key}: "), format!("unknown field `{key}`")];
        assert!(
            starts.iter().any(|start| text.starts_with(start)),
            "{key}: {text}"
        );
    }
}

#[test]
fn the_error_for_a_bad_duration_is_short_and_shows_a_good_one() {
    for (value, example) in [
        ("15".to_owned(), "\"15s\""),
        (format!("{:?}", "é".repeat(5_000)), "1m30s"),
    ] {
        let text = format!(r#"{{ "wait": {value} }}"#);
        let error = serde_json::from_str::<LockOptions>(&text)
            .unwrap_err()
            .to_string();
        assert!(
            error.contains(example) && error.chars().count() < 250,
            "{error}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn clones_of_a_builder_share_its_nodes_and_settings_but_not_later_changes() {
    let builder = redsync::Redsync::builder()
        .nodes(redsync::node::MemoryNode::new())
        .owner("billing");
    let prefixed = builder.clone().prefix("eu:").build().unwrap();
    let plain = builder.build().unwrap();

    let _guard = prefixed.mutex("invoices").lock().await.unwrap();

    let taken = plain.mutex("eu:invoices").lock_now().await.unwrap_err();
    assert!(taken.to_string().contains("held by billing"), "{taken}");
}
