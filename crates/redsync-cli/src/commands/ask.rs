//! `ask`: asks the holder of a lock to release it.

use redsync::LockOptions;
use serde_json::json;

use crate::cli::AskArgs;
use crate::commands::force_unlock::holder_of;
use crate::exit::Exit;
use crate::report::{Failure, Report};
use crate::show::holder;
use crate::show::slots::refuse_semaphore;
use crate::store::nodes::Client;

pub(crate) async fn ask(client: &Client, args: &AskArgs, report: &Report) -> Result<Exit, Failure> {
    let name = args.name.as_str();
    refuse_semaphore(client, name).await?;
    let holder = holder_of(client, name, &client.redsync.inspect(name).await?)?;
    let mutex = client.mutex(name, LockOptions::DEFAULT_EXPIRY);
    let (text, outcome) = match mutex.request_release(&holder, &args.reason).await? {
        true => (format!("asked {holder} to release lock {name:?}"), "asked"),
        false => (
            format!(
                "{holder} was asked already to release lock {name:?}; the first reason stays for a minute"
            ),
            "asked_already",
        ),
    };
    report.result(text, || {
        let mut object = json!({ "name": name, "outcome": outcome });
        holder::add_to(&mut object, Some(&holder));
        object
    })?;
    Ok(Exit::Success)
}
