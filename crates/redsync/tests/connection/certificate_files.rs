//! Certificates and keys in files as people save and replace them.

use std::fs;

use crate::support::{DEADLINE, Held, assert_contains};
use redsync::{Error, Redsync};
use redsync_testkit::{RedisServer, ms, secs};

/// Another authority, which signed nothing here.
const OTHER: &str = include_str!("certificates/twin.pem");
const OTHER_KEY: &str = include_str!("certificates/twin.key");

/// A server that wants client certificates, and copies of its files for one test.
struct Case {
    server: RedisServer,
    directory: tempfile::TempDir,
}

impl Case {
    fn new() -> Self {
        Self {
            server: RedisServer::builder().tls_mutual().start(),
            directory: tempfile::tempdir().unwrap(),
        }
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.server.dir().join(file)).unwrap()
    }

    /// Connects with this content in place of the server's own file.
    async fn connect(&self, file: &str, content: impl AsRef<[u8]>) -> Result<Redsync, Error> {
        let copy = self.directory.path().join(file);
        fs::write(&copy, content).unwrap();
        let original = self.server.dir().join(file).display().to_string();
        let url = self.server.tls_url();
        assert!(url.contains(&original), "{url}");
        Redsync::connect([url.replace(&original, &copy.display().to_string())]).await
    }
}

fn utf_16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

/// Returns the same text as editors and OpenSSL save it.
fn saved_forms(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let indented: String = text.lines().map(|line| format!("  {line} \n")).collect();
    let forms = [
        ("as it is", text.to_owned()),
        ("a byte order mark", format!("\u{feff}{text}")),
        ("blanks around each line", indented),
        ("CR LF", text.replace('\n', "\r\n")),
        ("CR", text.replace('\n', "\r")),
        ("no last line end", text.trim_end().to_owned()),
        (
            "text around it",
            format!(
                "# from the -----BEGIN CERTIFICATE----- on\nsubject=CN = x\n{text}issuer=CN = y\n"
            ),
        ),
        (
            "appended to a file without a last line end",
            text.replace("\n-----BEGIN", "-----BEGIN"),
        ),
        (
            "joined by a blank",
            text.replace("\n-----BEGIN", " -----BEGIN"),
        ),
        (
            "joined by a tab",
            text.replace("\n-----BEGIN", "\t-----BEGIN"),
        ),
        (
            "joined by a semicolon",
            text.replace("\n-----BEGIN", ";-----BEGIN"),
        ),
        (
            "after a title without a line end",
            text.replace("-----BEGIN", "# Ours-----BEGIN"),
        ),
        (
            "after sections that are commented out",
            format!(
                "# -----BEGIN CERTIFICATE-----\nold\n;-----BEGIN CERTIFICATE-----\n;old\nREM -----BEGIN CERTIFICATE-----\nREM old\n{text}# ends with -----BEGIN CERTIFICATE-----"
            ),
        ),
        (
            "appended files with byte order marks",
            text.replace("-----BEGIN", "\u{feff}-----BEGIN"),
        ),
    ];
    let mut forms: Vec<_> = forms
        .into_iter()
        .map(|(name, text)| (name, text.into_bytes()))
        .collect();
    forms.push((
        "UTF-16",
        utf_16(&format!("\u{feff}{text}"), u16::to_le_bytes),
    ));
    forms.push((
        "UTF-16, big-endian",
        utf_16(&format!("\u{feff}{text}"), u16::to_be_bytes),
    ));
    let half_a_letter = [
        vec![0xff, 0xfe, 0x00, 0xd8],
        utf_16(&format!("\n{text}"), u16::to_le_bytes),
    ];
    forms.push(("UTF-16 with damaged text before it", half_a_letter.concat()));
    forms.push((
        "a zero byte before it",
        format!("\n\0\n{text}").into_bytes(),
    ));
    forms
}

#[tokio::test(flavor = "multi_thread")]
async fn every_certificate_of_an_authority_file_counts_however_it_is_saved() {
    let case = Case::new();
    let own = case.read("ca.pem");
    for bundle in [
        format!("{own}{OTHER}"),
        format!("{OTHER}{own}"),
        format!("{OTHER_KEY}{own}"),
    ] {
        for (form, content) in saved_forms(&bundle) {
            let connected = case.connect("ca.pem", content).await;
            assert!(connected.is_ok(), "{form}: {connected:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_certificate_and_its_key_count_however_they_are_saved() {
    let case = Case::new();
    for file in ["client.pem", "client.key"] {
        for (form, content) in saved_forms(&case.read(file)) {
            let connected = case.connect(file, content).await;
            assert!(connected.is_ok(), "{file}, {form}: {connected:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_and_keys_may_be_in_der_form() {
    use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, pem::PemObject};
    let case = Case::new();
    for file in ["ca.pem", "client.pem"] {
        let der = CertificateDer::from_pem_slice(case.read(file).as_bytes()).unwrap();
        case.connect(file, &*der).await.unwrap();
    }
    let key = PrivatePkcs8KeyDer::from_pem_slice(case.read("client.key").as_bytes()).unwrap();
    case.connect("client.key", key.secret_pkcs8_der())
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unusable_certificate_file_is_refused_with_the_cause() {
    let case = Case::new();
    let own = case.read("ca.pem");
    let encrypted =
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMIGb\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let damaged = own.replacen("MII", "MII…", 1);
    for (file, content, said) in [
        ("ca.pem", "", "ca.pem is empty"),
        ("ca.pem", "\u{feff}\r\n", "ca.pem is empty"),
        (
            "ca.pem",
            OTHER_KEY,
            "ca.pem holds no certificate in PEM form",
        ),
        ("ca.pem", &own[..own.len() / 2], "ca.pem is cut off"),
        (
            "ca.pem",
            &format!("{OTHER}{}", &own[..own.len() / 2]),
            "ca.pem is cut off",
        ),
        (
            "ca.pem",
            &format!("{OTHER}{damaged}"),
            "ca.pem is cut off or damaged",
        ),
        ("ca.pem", "hello", "ca.pem holds no certificate in PEM form"),
        (
            "client.key",
            encrypted,
            "client.key holds an encrypted key; decrypt it: openssl pkey",
        ),
        (
            "client.key",
            OTHER,
            "client.key holds no private key in PEM form",
        ),
    ] {
        let error = case.connect(file, content).await.unwrap_err();
        assert_contains(&error, &[said]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_file_in_another_encoding_is_refused_with_the_cause() {
    let case = Case::new();
    let content = utf_16(&case.read("ca.pem"), u16::to_le_bytes);

    let error = case.connect("ca.pem", content).await.unwrap_err();

    assert_contains(&error, &["neither UTF-8 nor UTF-16 with a byte order mark"]);
}

/// A holder whose URL names copies of the server's files.
struct Holder {
    case: Case,
    guard: redsync::Guard,
}

impl Holder {
    const FILES: [&str; 3] = ["ca.pem", "client.pem", "client.key"];

    async fn new() -> Self {
        let case = Case::new();
        for file in Self::FILES {
            fs::write(case.directory.path().join(file), case.read(file)).unwrap();
        }
        let [from, to] =
            [case.server.dir(), case.directory.path()].map(|path| path.display().to_string());
        let redsync = Redsync::connect([case.server.tls_url().replace(&from, &to)])
            .await
            .unwrap();
        let guard = redsync.mutex("name").expiry(secs(60)).held().await;
        Self { case, guard }
    }

    fn write(&self, file: &str, content: &str) {
        fs::write(self.case.directory.path().join(file), content).unwrap();
    }

    /// Breaks the connection, and extends the lock on a new one.
    async fn reconnect(&self) -> Result<(), Error> {
        self.case
            .server
            .command(&["CLIENT", "KILL", "TYPE", "normal"]);
        let began = std::time::Instant::now();
        loop {
            match self.guard.extend().await {
                // The first request may still find the old connection.
                Err(error) if error.remedy().is_none() && began.elapsed() < DEADLINE => {
                    tokio::time::sleep(ms(20)).await;
                }
                extended => return extended.map(drop),
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_keeps_its_lock_when_all_certificates_are_replaced() {
    let holder = Holder::new().await;
    holder.case.server.renew_certificates(&["localhost"]);
    for file in Holder::FILES {
        holder.write(file, &holder.case.read(file));
    }

    holder.reconnect().await.unwrap();

    // The last good content is the new one, not that of the start.
    for file in Holder::FILES {
        holder.write(file, "");
    }
    holder.reconnect().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_keeps_its_lock_while_a_certificate_file_is_unusable() {
    let holder = Holder::new().await;
    for file in Holder::FILES {
        let good = holder.case.read(file);
        let mut contents = vec![String::new(), good[..good.len() / 2].to_owned()];
        contents.extend(match file {
            // A bundle that ends before the authority that counts.
            "ca.pem" => [3, 20, 28, 90]
                .map(|length| format!("{OTHER}{}", &good[..length]))
                .to_vec(),
            // One half of the next pair.
            "client.pem" => vec![
                OTHER.to_owned(),
                include_str!("certificates/version_1.pem").to_owned(),
            ],
            _ => vec![OTHER_KEY.to_owned()],
        });
        for content in contents {
            holder.write(file, &content);
            holder
                .reconnect()
                .await
                .unwrap_or_else(|error| panic!("{file} with {content:?}: {error}"));
        }
        fs::remove_file(holder.case.directory.path().join(file)).unwrap();
        holder
            .reconnect()
            .await
            .unwrap_or_else(|error| panic!("without {file}: {error}"));
        holder.write(file, &good);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_keeps_its_lock_while_reading_a_certificate_file_hangs() {
    let holder = Holder::new().await;
    let path = holder.case.directory.path().join("ca.pem");
    fs::remove_file(&path).unwrap();
    assert!(
        std::process::Command::new("mkfifo")
            .arg(&path)
            .status()
            .unwrap()
            .success()
    );
    // A reader of the pipe waits until this end is closed.
    let writer = fs::File::options()
        .read(true)
        .write(true)
        .open(&path)
        .unwrap();

    let reconnected = holder.reconnect().await;

    fs::remove_file(&path).unwrap();
    drop(writer);
    reconnected.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_authority_that_is_removed_from_its_file_is_no_longer_trusted() {
    let holder = Holder::new().await;
    holder.write("ca.pem", OTHER);
    // An unusable key does not hold the new authorities back.
    holder.write("client.key", "");

    let error = holder.reconnect().await.unwrap_err();

    assert_contains(&error, &["invalid peer certificate"]);
}

#[test]
#[cfg(unix)]
fn a_file_without_an_end_is_refused() {
    let error = redsync::redis::RedisNode::open("rediss://127.0.0.1?ca=/dev/zero").unwrap_err();
    assert!(error.to_string().contains("larger than 32 MiB"), "{error}");
}
