//! The example `billing`, on a node that knows its past and on one that has restarted.

#[path = "../../examples/billing.rs"]
#[expect(dead_code, reason = "the tests call what its `main` calls")]
mod example;

use redsync::Redsync;

use crate::support::assert_contains;
use crate::support::calendar::Calendar;

async fn output(has_restarted: bool) -> String {
    let calendar = Calendar::new();
    let nodes = calendar.nodes(1);
    if has_restarted {
        nodes[0].restart();
    }
    calendar.at(600.0).await;

    let mut lines = Vec::new();
    let builder = Redsync::builder().clock(calendar).nodes(nodes);
    example::serve(builder, |line| lines.push(line))
        .await
        .unwrap();
    lines.join("\n")
}

#[tokio::test(start_paused = true)]
async fn it_bills_once_and_shows_the_job() {
    let said = output(false).await;

    assert!(
        said.starts_with("sent 17 invoices\nskipped: the job has run on billing"),
        "{said}"
    );
    assert_contains(
        &said,
        &[
            r#""is_due":false"#,
            r#""by":"operator""#,
            r#""state":"paused""#,
            "charged with fence",
            "collected the debts",
            "stopped the reminders",
        ],
    );
}

#[tokio::test(start_paused = true)]
async fn after_a_restart_it_bills_only_on_an_order() {
    let said = output(true).await;

    let starts: Vec<_> = said
        .lines()
        .filter_map(|line| line.split(':').next())
        .collect();
    assert_eq!(
        starts[..4],
        ["in doubt", "retried", "sent 17 invoices", "skipped"]
    );
}
