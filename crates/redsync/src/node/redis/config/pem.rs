//! Reads files of certificates and keys, in PEM or DER. It tolerates what editors and consoles add:
//! text around the sections, UTF-16, quotes and escaped line ends.

use std::fs::File;
use std::io::{self, Read};
use std::path::{self, Path, PathBuf};

use encoding_rs::UTF_8;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};

use crate::protocol::words::Message;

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

    /// True if the file is truncated in or right after a `BEGIN` line. The earlier sections then
    /// parse, although some are missing.
    fn ends_in_begin_line(&self) -> bool {
        let text = self.text();
        let last = text.trim_end().lines().next_back().unwrap_or_default();
        !last.is_empty()
            && ("-----BEGIN ".starts_with(last)
                || last.starts_with("-----BEGIN ") && !last.contains("-----END "))
    }

    /// Returns all certificates in the file. The error is a message for a person, and names the
    /// file.
    pub(crate) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, Message> {
        if self.der_begins_with(SEQUENCE) {
            return Ok(vec![CertificateDer::from(self.content.clone())]);
        }

        let text = self.text();
        let sections = sections(&text).filter(|section| section.is_certificate());
        let certificates: Vec<_> = sections
            .map(|section| self.read(section, "CERTIFICATE"))
            .collect::<Result<_, _>>()?;
        if certificates.is_empty() {
            Err(self.missing_message("certificate"))
        } else {
            Ok(certificates)
        }
    }

    /// Returns the first private key in the file. The error is a message for a person, and names
    /// the file.
    pub(crate) fn private_key(&self) -> Result<PrivateKeyDer<'static>, Message> {
        if self.der_begins_with(INTEGER) {
            let key = PrivateKeyDer::try_from(self.content.clone());
            return key.map_err(|_| self.missing_message("private key"));
        }

        let text = self.text();
        let Some(section) = sections(&text).find(|section| section.label.ends_with("PRIVATE KEY"))
        else {
            return Err(self.missing_message("private key"));
        };
        if section.label.starts_with("ENCRYPTED") || section.body.contains("ENCRYPTED") {
            let path = &self.path;
            return Err(Message::new(format!("{path} holds an encrypted key"))
                .with_fix(format!("decrypt it: openssl pkey -in {path} -out FILE")));
        }

        self.read(section, section.label)
    }

    /// Reads a section under the label that the parser knows.
    fn read<T: PemObject>(&self, section: Section<'_>, label: &str) -> Result<T, Message> {
        let path = &self.path;
        let kind = label.to_ascii_lowercase();
        if !section.has_end {
            return Err(format!("{path} is cut off: a {kind} in it has no END line").into());
        }

        let data = section.data();
        let clean = format!("-----BEGIN {label}-----\n{data}\n-----END {label}-----\n");
        T::from_pem_slice(clean.as_bytes())
            .map_err(|_| format!("{path} holds a damaged {kind}").into())
    }

    /// Returns the message for a file that lacks the expected certificate or key. It names what the
    /// file contains instead.
    fn missing_message(&self, wanted: &str) -> Message {
        let (path, text) = (&self.path, self.text());
        if text.trim_matches(is_blank).is_empty() {
            return format!("{path} is empty").into();
        }
        if self.der_begins_with(INTEGER) {
            return Message::new(format!(
                "{path} holds no {wanted} in PEM form, but a key or a PKCS #12 archive"
            ))
            .with_fix(format!(
                "convert an archive: openssl pkcs12 -in {path} -out FILE -nodes"
            ));
        }

        match sections(&text).next() {
            Some(Section { label, .. }) => format!(
                "{path} holds no {wanted} in PEM form, only: {}",
                label.to_ascii_lowercase()
            )
            .into(),
            None => format!("{path} holds no {wanted} in PEM form").into(),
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

    /// Decodes the file. The text around the sections may be damaged, so this never fails.
    fn text(&self) -> String {
        UTF_8.decode(&self.content).0.into_owned()
    }
}

/// The text between `-----BEGIN LABEL-----` and the matching end line.
#[derive(Clone, Copy)]
struct Section<'a> {
    label: &'a str,
    body: &'a str,
    has_end: bool,
}

impl Section<'_> {
    fn is_certificate(&self) -> bool {
        matches!(self.label, "CERTIFICATE" | "X509 CERTIFICATE")
    }

    /// Returns the body without line ends, also without those that JSON and env files write as
    /// `\n`.
    fn data(&self) -> String {
        let body = self.body.replace("\\n", "").replace("\\r", "");
        body.chars()
            .filter(|letter| !is_blank(*letter) && !"\"'".contains(*letter))
            .collect()
    }
}

/// Returns the sections of a PEM file, wherever they begin in a line.
fn sections(text: &str) -> impl Iterator<Item = Section<'_>> {
    text.split("-----BEGIN ").skip(1).filter_map(|part| {
        let (label, rest) = part.split_once("-----")?;
        let (body, has_end) = rest
            .split_once("-----END ")
            .map_or((rest, false), |(body, _)| (body, true));
        let section = Section {
            label,
            body,
            has_end,
        };

        // All data begins with a sequence, which is an M in base64. Anything else is prose that
        // mentions the `BEGIN` line.
        (section.data().starts_with('M') || body.contains("ENCRYPTED")).then_some(section)
    })
}

fn is_blank(letter: char) -> bool {
    letter.is_whitespace() || letter == '\u{feff}'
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
