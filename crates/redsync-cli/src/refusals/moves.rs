//! Refuses a call that lacks the nodes or the prefix with which this user, or the one who called sudo, last took its
//! lock. A nested call only gets a warning.

use redsync::redis::Finding;
use redsync_proto::words::quoted;

use super::{as_note, refusal};
use crate::store::inherited;
use crate::store::nodes::Client;
use crate::store::places::{Move, Setting, Taker};
use crate::text::names::{for_shell, without_date, without_long_number};

pub(super) fn find(client: &Client) -> Vec<Finding> {
    let places = &client.places;
    let finding = |moved: &Move| {
        let (cause, fix) = explain(moved, client);
        let finding = refusal("moved", cause).with_fix(fix);
        if moved.is_certain && !inherited::is_nested() && !places.inherits_nodes {
            finding
        } else {
            as_note(finding)
        }
    };
    places.moves.iter().map(finding).collect()
}

/// Returns the cause and the fix.
fn explain(moved: &Move, client: &Client) -> (String, String) {
    let name = &moved.name;
    let lock = if without_long_number(&without_date(name)) == *name {
        format!("lock {}", quoted(name))
    } else {
        format!("lock {} (or one whose name has other digits)", quoted(name))
    };
    let forget = format!(
        "if that was only a trial, forget the places of all locks with `rm {}`",
        for_shell(&moved.file.to_string_lossy())
    );

    match moved.lost {
        Setting::Nodes if moved.taken_by == Taker::SudoCaller => {
            let cause = format!(
                "this call has no nodes, but the user who called sudo last took {lock} elsewhere: has sudo dropped REDSYNC_NODES?"
            );
            (cause, format!("{KEEP_NODES_UNDER_SUDO}; {forget}"))
        }
        Setting::Prefix if moved.taken_by == Taker::SudoCaller => {
            let cause = format!(
                "{lock} has no prefix now, but had one when the user who called sudo last took it: has sudo dropped REDSYNC_PREFIX?"
            );
            (cause, format!("{KEEP_PREFIX_UNDER_SUDO}; {forget}"))
        }
        Setting::Nodes if client.places.inherits_nodes => {
            let cause = format!(
                "this user last took {lock} on different nodes, but the enclosing `redsync run` uses these nodes: {}",
                client.location()
            );
            (cause, NAME_OWN_NODES.to_owned())
        }
        Setting::Nodes => {
            let cause = format!(
                "this call has no nodes, but this user last took {lock} elsewhere: is REDSYNC_NODES missing?"
            );
            (cause, format!("{RESTORE_NODES}; {forget}"))
        }
        Setting::Prefix => {
            let cause = format!(
                "{lock} has no prefix now, but had one when this user last took it: is REDSYNC_PREFIX missing?"
            );
            // The file's settings apply only to its own nodes.
            let restore = if client.has_nodes_from_file() {
                RESTORE_PREFIX_IN_FILE
            } else {
                RESTORE_PREFIX
            };
            (cause, format!("{restore}; {forget}"))
        }
    }
}

const RESTORE_NODES: &str = "set it for this call, or list the nodes in /etc/redsync/nodes; to \
                             lock in this user's store, set REDSYNC_NODES_FILE=none";
const RESTORE_PREFIX: &str = "set it for this call; to lock without a prefix, pass --prefix ''";
const RESTORE_PREFIX_IN_FILE: &str = "set it for this call, or in the nodes file; to lock without a \
                                      prefix, pass --prefix '', or write `REDSYNC_PREFIX=` in that file";
const KEEP_NODES_UNDER_SUDO: &str = "write `sudo --preserve-env=REDSYNC_NODES redsync …`, or list the \
                                     nodes in /etc/redsync/nodes; to lock in this user's store, write \
                                     `sudo REDSYNC_NODES_FILE=none redsync …`";
const KEEP_PREFIX_UNDER_SUDO: &str =
    "pass it with --prefix; to lock without a prefix, pass --prefix ''";
const NAME_OWN_NODES: &str =
    "pass --node, or unset REDSYNC_NODES and REDSYNC_MACHINE to lock on this machine";
