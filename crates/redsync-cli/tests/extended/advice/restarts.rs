//! A server must start again after each procedure, wherever its settings come from.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use redsync_testkit::{Client, RedisServer, install_command, temporary_directory, wait_until};

use super::bystander::Bystander;
use super::operator::{enter, explained, follow, replace_line};
use super::{assert_contains, assert_lacks, fix_for, with_snapshots};
use crate::support::SOON;

#[tokio::test(flavor = "multi_thread")]
async fn a_server_with_a_module_or_included_users_starts_again_with_the_advised_settings() {
    let directory = temporary_directory();
    let users = directory.path().join("users.conf");
    fs::write(&users, "user shop on >secret ~* +@all\n").unwrap();
    let module = build_module(directory.path());
    let evicting = || {
        let server = with_snapshots().config("maxmemory", "100mb");
        server.config("maxmemory-policy", "allkeys-lru")
    };

    for server in [
        evicting().argument("--loadmodule").argument(&module),
        evicting().config("include", users.to_string_lossy()),
    ] {
        let server = server.start();
        for kind in ["forgets_locks", "evicts_keys"] {
            let fix = fix_for(&server.url(), kind).await;
            let application = Bystander::during(&server, || follow(&fix, [&server]));
            server.stop();
            server.restart();

            application.assert_unharmed(&server);
            assert_lacks(&server.url(), kind).await;
        }
    }
}

#[test]
fn a_primary_without_persistence_keeps_no_snapshot_of_a_full_copy() {
    let primary = RedisServer::builder()
        .config("save", "")
        .config("appendonly", "no");
    let primary = primary.start();
    follow("(redsync explain replicas)", [&primary]);

    let _replica = RedisServer::builder().replica_of(&primary).start();

    wait_until("the replica is online", SOON, || {
        primary.info("replication").contains("state=online")
    });
    wait_until("the snapshot is removed", SOON, || {
        !primary.dir().join("dump.rdb").exists()
    });
}

#[test]
fn a_changed_user_outlasts_a_restart() {
    let text = explained("(redsync explain settings)");
    assert_contains(&text, &["`ACL SAVE`", "`ACL LIST`"]);

    for source in ["include", "aclfile"] {
        let directory = temporary_directory();
        let users = directory.path().join("users");
        fs::write(&users, "user shop on >secret ~* +get\n").unwrap();
        let server = RedisServer::builder().config(source, users.to_string_lossy());
        let server = server.start();

        enter("ACL SETUSER shop +set", &server);
        if source == "aclfile" {
            enter("ACL SAVE", &server);
        } else {
            let listed = server.command(&["ACL", "LIST"]);
            replace_line(&users, "user shop", listed.array()[1].text());
        }
        server.restart();

        let written = server.command_as("shop", "secret", &["SET", "order", "paid"]);
        assert_eq!(written.error(), None, "{source}");
    }
}

#[test]
fn a_users_line_gives_another_server_the_same_user() {
    let first = RedisServer::builder().user("shop", "secret", "~* +set (~log:* +get)");
    let second = RedisServer::builder().user("shop", "leaked", "~* +@all");
    let (first, second) = (first.start(), second.start());
    let line_on = |server: &RedisServer| {
        let listed = server.command(&["ACL", "LIST"]);
        let mut lines = listed.array().iter().map(|line| line.text().to_owned());
        let line = lines.find(|line| line.starts_with("user shop ")).unwrap();
        // `reset` adds this flag, which is no permission.
        line.replace(" sanitize-payload", "")
    };
    assert_contains(&settings_in_one_line(), &["`reset` after the name"]);

    let command = line_on(&first).replacen("user shop", "ACL SETUSER shop reset", 1);
    enter(&command, &second);

    assert_eq!(line_on(&second), line_on(&first));
}

/// The testkit logs in as a user of its own, which the password does not concern.
#[test]
fn a_password_outlasts_a_restart_if_it_stands_where_the_topic_says() {
    assert_contains(
        &explained("(redsync explain settings)"),
        &["`requirepass`", "`user default`"],
    );

    for (is_rewritten, line_start, is_kept) in [
        (false, "requirepass", true),
        (true, "requirepass", false),
        (true, "user default", true),
    ] {
        let server = RedisServer::builder().user("shop", "secret", "~* +@all");
        let server = server.start();
        if is_rewritten {
            // As Sentinel does at a failover.
            enter("CONFIG REWRITE", &server);
        }

        add_password("new", &server);
        let listed = server.command(&["ACL", "LIST"]);
        let line = match line_start {
            "requirepass" => "requirepass new",
            _ => listed.array()[0].text(),
        };
        replace_line(&server.configuration_file(), line_start, line);
        server.restart();

        let reply = Client::connect(server.address()).unwrap().ask(&["PING"]);
        let needs_password = reply.unwrap().error().is_some();
        assert_eq!(needs_password, is_kept, "{is_rewritten} {line_start}");
    }
}

#[test]
fn a_server_with_an_aclfile_gets_a_password_that_its_configuration_already_has() {
    let directory = temporary_directory();
    let users = directory.path().join("users.acl");
    fs::write(&users, "").unwrap();
    let server = RedisServer::builder().config("aclfile", users.to_string_lossy());
    let server = server.config("requirepass", "new").start();
    let is_open = || {
        let reply = Client::connect(server.address()).unwrap().ask(&["PING"]);
        reply.unwrap().error().is_none()
    };
    assert!(is_open());
    let mut operator = Client::connect(server.address()).unwrap();

    for command in password_commands("new") {
        let words: Vec<&str> = command.split(' ').collect();
        assert_eq!(operator.ask(&words).unwrap().error(), None);
    }

    assert!(!is_open());
    assert_eq!(operator.ask(&["ACL", "SAVE"]).unwrap().error(), None);
    assert_contains(
        &fs::read_to_string(&users).unwrap(),
        &["user default on", " #"],
    );
}

fn add_password(password: &str, server: &RedisServer) {
    for command in password_commands(password) {
        enter(&command, server);
    }
}

/// Returns the commands that the topic gives for a new password on a running server.
fn password_commands(password: &str) -> Vec<String> {
    let text = settings_in_one_line();
    let is_for_server = |it: &&str| it.starts_with("CONFIG SET ") || it.starts_with("ACL SETUSER ");
    let commands = text
        .split('`')
        .filter(is_for_server)
        .filter(|it| it.ends_with("PASSWORD"));
    let commands: Vec<_> = commands
        .map(|it| it.replace("PASSWORD", password))
        .collect();
    assert_eq!(commands.len(), 2, "{text}");
    commands
}

fn settings_in_one_line() -> String {
    let text = explained("(redsync explain settings)");
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Builds a module that has no commands. Like a real one, it refuses to be loaded twice.
fn build_module(directory: &Path) -> PathBuf {
    const SOURCE: &str = r#"
        struct Context { int (*look_up)(const char *name, void *function); };
        static int loads;

        int RedisModule_OnLoad(struct Context *context) {
            void (*register_module)(struct Context *, const char *, int, int);
            if (++loads > 1) return 1;
            context->look_up("RedisModule_SetModuleAttribs", &register_module);
            register_module(context, "empty", 1, 1);
            return 0;
        }"#;

    fs::write(directory.join("empty.c"), SOURCE).unwrap();
    let status = Command::new("cc")
        .args(["-shared", "-fPIC", "-o", "empty.so", "empty.c"])
        .current_dir(directory)
        .status()
        .unwrap_or_else(|error| panic!("cc: {error}; run: {}", install_command("gcc")));
    assert!(status.success());
    directory.join("empty.so")
}
