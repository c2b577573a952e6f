//! `ask`: asks the holder of a lock to release it. It looks up the current holder, leaves a request
//! for it on the nodes, and does not wait for the release.

use redsync::LockOptions;
use redsync_proto::words::quoted;
use serde_json::json;

use crate::cli::AskArgs;
use crate::commands::force_unlock::require_holder;
use crate::exit::Exit;
use crate::report::{Failure, Report};
use crate::show::holder;
use crate::show::slots::refuse_semaphore;
use crate::store::nodes::Client;

pub(crate) async fn ask(client: &Client, args: &AskArgs, report: &Report) -> Result<Exit, Failure> {
    let name = args.name.as_str();
    refuse_semaphore(client, name).await?;
    let holder = require_holder(client, name, &client.redsync.inspect(name).await?)?;

    let mutex = client.mutex(name, LockOptions::DEFAULT_EXPIRY);
    let is_first_request = mutex.request_release(&holder, &args.reason).await?;

    let lock = quoted(name);
    let (text, outcome) = if is_first_request {
        (format!("asked {holder} to release lock {lock}"), "asked")
    } else {
        let text = format!(
            "{holder} has already been asked to release lock {lock}; the first reason is kept for a minute"
        );
        (text, "asked_already")
    };
    report.result(text, || {
        let mut object = json!({ "name": name, "outcome": outcome });
        holder::add_json_fields(&mut object, Some(&holder));
        object
    })?;
    Ok(Exit::Success)
}
