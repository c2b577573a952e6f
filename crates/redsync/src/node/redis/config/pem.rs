//! Reads files of certificates and keys, in PEM or DER. rustls parses them, and this module explains
//! why a file is unusable.

use std::fs::File;
use std::io::{self, Read};
use std::path::{self, Path, PathBuf};

use encoding_rs::UTF_8;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::protocol::words::shell::for_shell;
use crate::protocol::words::{Message, UNKNOWN_ENCODING, is_blank};

/// A file's name and its content.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Pem {
    /// As written in the URL.
    pub(crate) path: String,
    /// The absolute path, which stays valid if the program changes its directory. `None` for a
    /// pipe, which can be read only once.
    absolute: Option<PathBuf>,
    content: Vec<u8>,
}

impl Pem {
    pub(crate) fn open(path: &str) -> io::Result<Self> {
        let content = read_limited(path.as_ref())?;
        let absolute = path::absolute(path).ok().filter(|path| path.is_file());
        Ok(Self {
            path: path.to_owned(),
            absolute,
            content,
        })
    }

    /// Returns the file as it is now. Blocks. The error is a message for a person, and names the
    /// file.
    pub(crate) fn read_again(&self) -> Result<Self, Message> {
        let Self {
            path,
            absolute: Some(absolute),
            ..
        } = self
        else {
            return Ok(self.clone());
        };

        let content =
            read_limited(absolute).map_err(|error| format!("cannot read {path}: {error}"))?;
        let read = Self {
            content,
            ..self.clone()
        };
        if read != *self && read.ends_in_begin_line() {
            return Err(format!("{path} is cut off").into());
        }

        Ok(read)
    }

    /// True if the file is truncated at the start of a `BEGIN` line. The earlier sections then parse,
    /// although some are missing.
    fn ends_in_begin_line(&self) -> bool {
        let text = self.text();
        let last = text.trim_end().lines().next_back();
        last.is_some_and(|last| "-----BEGIN ".starts_with(last))
    }

    /// Returns all certificates in the file. The error is a message for a person, and names the
    /// file.
    pub(crate) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, Message> {
        if self.der_begins_with(SEQUENCE) {
            return Ok(vec![CertificateDer::from(self.content.clone())]);
        }

        let certificates = CertificateDer::pem_slice_iter(self.text().as_bytes())
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| self.unusable("certificate", &error))?;
        if certificates.is_empty() {
            return Err(self.missing("certificate"));
        }
        Ok(certificates)
    }

    /// Returns the first private key in the file. The error is a message for a person, and names
    /// the file.
    pub(crate) fn private_key(&self) -> Result<PrivateKeyDer<'static>, Message> {
        if self.der_begins_with(INTEGER) {
            let key = PrivateKeyDer::try_from(self.content.clone());
            return key.map_err(|_| self.missing("private key"));
        }

        let text = self.text();
        PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| {
            let path = &self.path;
            if text.contains("ENCRYPTED") {
                Message::new(format!("{path} holds an encrypted key")).with_fix(format!(
                    "decrypt it: openssl pkey -in {} -out FILE",
                    for_shell(path)
                ))
            } else {
                self.unusable("private key", &error)
            }
        })
    }

    /// Describes `error`. Its own text would quote the file, which may hold a key.
    fn unusable(&self, wanted: &str, error: &pem::Error) -> Message {
        let path = &self.path;
        match error {
            pem::Error::NoItemsFound => self.missing(wanted),
            pem::Error::MissingSectionEnd { .. } => {
                format!("{path} is cut off: a section in it has no END line").into()
            }
            _ => format!("{path} is cut off or damaged").into(),
        }
    }

    /// Explains why the file has no certificate or key.
    fn missing(&self, wanted: &str) -> Message {
        let (path, text) = (&self.path, self.text());
        if text.trim().is_empty() {
            format!("{path} is empty").into()
        } else if self.der_begins_with(INTEGER) {
            Message::new(format!(
                "{path} holds no {wanted} in PEM form, but a key or a PKCS #12 archive"
            ))
            .with_fix(format!(
                "convert an archive: openssl pkcs12 -in {} -out FILE -nodes",
                for_shell(path)
            ))
        } else if text.contains(['\0', char::REPLACEMENT_CHARACTER]) {
            format!("{path} holds no {wanted} in DER form, and is {UNKNOWN_ENCODING}").into()
        } else {
            format!("{path} holds no {wanted} in PEM form").into()
        }
    }

    /// True for a file in DER form whose first element has this tag: a certificate begins with a
    /// sequence, a key with a number.
    fn der_begins_with(&self, tag: u8) -> bool {
        let first = match self.content.as_slice() {
            [SEQUENCE, 0x82, _, _, first, ..] | [SEQUENCE, 0x81, _, first, ..] => first,
            [SEQUENCE, length, first, ..] if self.content.len() == 2 + usize::from(*length) => {
                first
            }
            _ => return false,
        };
        *first == tag
    }

    /// Decodes the file, and puts each `BEGIN` outside a comment at the start of a line. rustls would silently
    /// skip a section that begins anywhere else.
    fn text(&self) -> String {
        let (text, ..) = UTF_8.decode(&self.content);
        let text = text.replace('\u{feff}', "");
        let lines = text
            .split(['\r', '\n'])
            .map(|line| line.trim_matches(is_blank));
        let mut lines = lines.filter(|line| !line.is_empty()).peekable();

        let mut kept = Vec::new();
        while let Some(line) = lines.next() {
            match line.rfind("-----BEGIN ") {
                Some(at) if at > 0 && begins_section(&line[..at], lines.peek().copied()) => {
                    kept.extend([&line[..at], &line[at..]]);
                }
                _ => kept.push(line),
            }
        }
        kept.join("\n")
    }
}

/// Returns false if a `BEGIN` is commented out, or only mentioned. `before` precedes it on its line.
fn begins_section(before: &str, next_line: Option<&str>) -> bool {
    let is_commented_out = before.chars().all(|c| c == '#' || is_blank(c));
    let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte);
    let is_data = |line: &str| line.len() >= 32 && line.bytes().all(is_base64);
    before.ends_with("-----") || !is_commented_out && next_line.is_some_and(is_data)
}

/// DER tags.
const SEQUENCE: u8 = 0x30;
const INTEGER: u8 = 0x02;

/// Reads a file, but not without end, as `/dev/zero` would need.
fn read_limited(path: &Path) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    File::open(path)?
        .take(MAX_FILE_BYTES + 1)
        .read_to_end(&mut content)?;
    if content.len() as u64 > MAX_FILE_BYTES {
        return Err(io::Error::other("it is larger than 32 MiB"));
    }
    Ok(content)
}

/// A system's whole bundle of authorities has about 200 KiB.
const MAX_FILE_BYTES: u64 = 32 << 20;
