//! The command on ordinary machines: a slow disk, a mounted file, an application's database, a
//! logger behind a pipe, and unusual certificates.

use std::fs;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use redsync_testkit::{RedisServer, wait_until};

use crate::support::{Machine, SOON, finish};

/// The disk's fsyncs never end, so no time is measured.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
fn a_renewal_is_answered_before_the_log_is_copied() {
    let machine = Machine::new();
    let lease = machine.lock("--expiry 1h --no-fence job");
    let pages = || log_pages(&machine);
    let mut extend = machine.command(["extend", "--expiry", "1h", &lease]);

    // A copy is due after 128 pages.
    extend.env("LD_PRELOAD", stuck_disk(&machine));
    while pages() < 140 {
        finish(&mut extend).exits(0);
    }

    // Although each of these calls exits at its reply, one of them shortens the log.
    extend.env_remove("LD_PRELOAD");
    while pages() >= 140 {
        finish(&mut extend).exits(0);
        assert!(pages() < 200);
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
fn the_log_does_not_restart_under_a_copy_whose_index_was_removed() {
    let machine = Machine::new();
    while log_pages(&machine) < 128 {
        machine.redsync(["run", "-q", "other", "true"]).exits(0);
    }
    let before = log_pages(&machine);
    let mut copier = machine.command(["run", "-q", "job", "true"]);
    let mut copier = copier
        .env("LD_PRELOAD", stuck_disk(&machine))
        .spawn()
        .unwrap();
    wait_until("it copies the log", SOON, || {
        machine.path("syncing").exists()
    });

    fs::remove_file(machine.path("state/redsync/locks.db-shm")).unwrap();
    let rival = machine.redsync(["run", "-q", "other", "true"]);

    copier.kill().unwrap();
    copier.wait().unwrap();
    rival.exits(0);
    assert!(log_pages(&machine) > before);
}

/// Builds a library whose fsyncs create `syncing`, and never end.
fn stuck_disk(machine: &Machine) -> PathBuf {
    let source = "#include <sys/stat.h>\n\
                  #include <unistd.h>\n\
                  int fsync(int file) { mkdir(\"syncing\", 0700); for (;;) pause(); }\n\
                  int fdatasync(int file) { return fsync(file); }\n";
    fs::write(machine.path("stuck.c"), source).unwrap();
    finish(&mut machine.shell("cc -shared -fPIC stuck.c -o stuck.so")).exits(0);
    machine.path("stuck.so")
}

/// Reads the log's length from SQLite's index.
fn log_pages(machine: &Machine) -> u32 {
    fs::read(machine.path("state/redsync/locks.db-shm")).map_or(0, |index| {
        u32::from_ne_bytes(index[16..20].try_into().unwrap())
    })
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: namespaces")]
fn a_store_whose_file_is_mounted_grants_no_lock() {
    let machine = Machine::new();
    let mounted = |words: &str| {
        finish(&mut machine.shell(&format!(
            "touch host.db box.db; REDSYNC_NODES=sqlite://$PWD/box.db \
             unshare --map-root-user --mount sh -c 'mount --bind host.db box.db && $redsync {words}'")))
    };

    let first = mounted("run -q job true");

    first.exits(73);
    first.stderr_has("mount its directory");
    mounted("run -q job true").exits(73);
    mounted("ls").exits(0);
    mounted("doctor").stdout_has("mount its directory");
}

#[test]
fn doctor_and_run_leave_another_program_s_database_alone() {
    let machine = Machine::new();
    let path = machine.path("app.db");
    let setup = "PRAGMA journal_mode = WAL; CREATE TABLE orders (id)";
    rusqlite::Connection::open(&path)
        .unwrap()
        .execute_batch(setup)
        .unwrap();
    let (before, url) = (
        fs::read(&path).unwrap(),
        format!("sqlite://{}", path.display()),
    );

    machine
        .redsync(["doctor", "--node", &url])
        .stdout_has("another program's database");

    let ran = machine.redsync(["run", "-q", "--node", &url, "job", "true"]);

    ran.exits(73);
    ran.stderr_has("a file of its own");
    assert!(fs::read(&path).unwrap() == before && !machine.path("app.db-wal").exists());
}

/// The process that is left behind ends at once if redsync sends it SIGTERM.
#[test]
fn a_leader_s_remaining_processes_have_200_ms() {
    let machine = Machine::new();
    let script = "sleep 60 & date +%s%N > ended";

    let led = machine.redsync(["lead", "-q", "--once", "job", "--", "sh", "-c", script]);

    let ended: u128 = machine.wait_for_file("ended").parse().unwrap();
    assert!(UNIX_EPOCH.elapsed().unwrap().as_nanos() - ended >= 200_000_000);
    led.stderr_has("left behind");
}

#[test]
fn an_unsupported_certificate_gets_two_short_lines() {
    let machine = Machine::new();
    let curve = |name| format!("ec -pkeyopt ec_paramgen_curve:{name}");
    for (authority, own, signature) in [
        (curve("P-256"), curve("P-521"), ""),
        (curve("P-521"), curve("P-256"), ""),
        (curve("P-256"), curve("P-256"), "-sha512"),
        (
            "rsa:2048".to_owned(),
            curve("P-256"),
            "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:max",
        ),
    ] {
        finish(&mut machine.shell(&format!(
            "openssl req -x509 -nodes -newkey {authority} -subj /CN=ca -keyout ca.key -out ca.pem && \
             openssl req -x509 -nodes -newkey {own} {signature} -subj /CN=own -keyout key -out cert \
             -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE \
             -addext subjectAltName=IP:127.0.0.1"))).exits(0);
        let file = |name| machine.path(name).display().to_string();
        for version in ["TLSv1.2", "TLSv1.3"] {
            let server = RedisServer::builder()
                .tls()
                .config("tls-cert-file", file("cert"))
                .config("tls-key-file", file("key"))
                .config("tls-protocols", version)
                .start();
            let url = format!("rediss://127.0.0.1:{}?ca=ca.pem", server.tls_port());

            let ran = machine.redsync(["run", "--try", "--node", &url, "job", "true"]);

            ran.stderr_has("\n  use certificates with RSA");
            assert!(
                ran.stderr.lines().count() == 2 && ran.stderr.len() < 350,
                "{ran}"
            );
        }
    }
}
