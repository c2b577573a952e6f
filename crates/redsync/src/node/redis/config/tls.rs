//! Builds the rustls configuration: which servers the client trusts, and which certificate it
//! presents. It also classifies failed handshakes, so that a fault can say what to change.

use std::env;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme,
};

use super::pem::Pem;
use crate::protocol::words::Message;

/// Builds the TLS settings for connections to a server. If the client connects to an IP address, it
/// also accepts a certificate that was issued for one of the names in `hosts`.
pub(crate) fn config(
    trust: &Trust,
    hosts: &[ServerName<'static>],
    identity: Option<&Identity>,
) -> Result<ClientConfig, Message> {
    let verifier: Arc<dyn ServerCertVerifier> = match trust {
        Trust::Only(verifier) => Arc::new(SignedOrPinned {
            hosts: hosts.to_vec(),
            ..verifier.clone()
        }),
        Trust::AcceptAnyCertificate => Arc::new(AcceptAnyCertificate(provider())),
    };

    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match identity {
        None => config.with_no_client_auth(),
        Some(identity) => config.with_client_cert_resolver(Arc::clone(identity)),
    };
    // With client certificates and `tls-session-caching no`, Redis issues tickets, but aborts each
    // handshake that presents one.
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Which certificates the client accepts.
pub(crate) enum Trust {
    Only(SignedOrPinned),
    /// `tls=insecure`
    AcceptAnyCertificate,
}

impl Trust {
    /// Trusts the system's authorities unless `authorities` names others. The error is a message
    /// for a person, and names the file.
    pub(crate) fn new(authorities: Option<&Pem>) -> Result<Self, Message> {
        SignedOrPinned::new(authorities).map(Self::Only)
    }
}

/// The client's certificate and its key.
pub(crate) type Identity = Arc<dyn ResolvesClientCert>;

/// Builds the settings for a handshake that always fails. It only shows whether the server speaks
/// TLS.
pub(crate) fn probe_config() -> Result<ClientConfig, Error> {
    let config =
        ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    Ok(config
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth())
}

#[allow(
    deprecated,
    reason = "rustls 0.23.48 prefers aws-lc-rs for its post-quantum key exchange; ring builds everywhere"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn system_authorities() -> Result<Vec<CertificateDer<'static>>, Message> {
    let found = rustls_native_certs::load_native_certs();
    if !found.certs.is_empty() {
        return Ok(found.certs);
    }

    if let Some(variables) = authority_variables() {
        let mut message = Message::new(format!("there is no certificate authority in {variables}"));
        if let Some(error) = found.errors.first() {
            message = message.followed_by(format!(": {error}"));
        }
        return Err(message.with_fix(format!(
            "correct {variables}, unset it to use the system's authorities, or name one: ca=FILE"
        )));
    }

    Err(match found.errors.first() {
        Some(error) => {
            format!("the system's certificate authorities cannot be read: {error}").into()
        }
        None => {
            Message::new("this system has no certificate authorities").with_fix("name one: ca=FILE")
        }
    })
}

/// Names the environment variables that replace the system's authorities, if any is set.
fn authority_variables() -> Option<String> {
    let mut names = vec!["SSL_CERT_FILE", "SSL_CERT_DIR"];
    names.retain(|name| env::var_os(name).is_some());
    (!names.is_empty()).then(|| names.join(" or "))
}

/// Says what to do about a certificate whose authority is not trusted.
pub(crate) fn unknown_issuer_fix() -> String {
    let fix = "if it is the right server, name the authority that signed its certificate: ca=FILE";
    match authority_variables() {
        Some(variables) => format!(
            "if the URL has no ca=, unset {variables}, which hides the system's authorities; or, {fix}"
        ),
        None => fix.to_owned(),
    }
}

/// Builds the client certificate. The error is a message for a person, and names the file.
pub(crate) fn identity(certificate: &Pem, key: &Pem) -> Result<Identity, Message> {
    let provider = provider();
    let chain = certificate.certificates()?;
    let private_key = key.private_key()?;
    let mismatch = || {
        format!(
            "{} and {} do not belong together",
            certificate.path, key.path
        )
    };

    let certified = match CertifiedKey::from_der(chain.clone(), private_key.clone_key(), &provider)
    {
        Ok(certified) => certified,
        Err(Error::InconsistentKeys(_)) => return Err(mismatch().into()),
        // This library cannot check a certificate of version 1. The server decides whether to
        // accept it.
        Err(Error::InvalidCertificate(_)) => {
            let signing = provider.key_provider.load_private_key(private_key);
            let signing = signing.map_err(|error| format!("{}: {error}", key.path))?;

            // A certificate contains its public key byte for byte.
            let is_in = |public: &[u8], own: &CertificateDer<'_>| {
                own.windows(public.len()).any(|part| part == public)
            };
            if signing
                .public_key()
                .zip(chain.first())
                .is_some_and(|(public, own)| !is_in(&public, own))
            {
                return Err(mismatch().into());
            }

            CertifiedKey::new(chain, signing)
        }
        Err(error) => {
            return Err(Message::new(format!("{}: {error}", certificate.path)).with_fix(SUPPORTED));
        }
    };
    Ok(Arc::new(SingleCertAndKey::from(certified)))
}

/// Trusts certificates that an authority has signed, and the exact certificate in `ca=FILE`, even
/// if that is marked as an authority.
///
/// `openssl req -x509` makes such certificates: self-signed, and marked as an authority. By the
/// usual rules, an authority cannot be a server. Here the URL names this certificate byte for byte,
/// so the server that has its key is the right one. All other checks stay: the dates, the host's
/// name, and the proof that the server has the key.
#[derive(Clone, Debug)]
pub(crate) struct SignedOrPinned {
    signed: Arc<WebPkiServerVerifier>,
    pinned: Vec<CertificateDer<'static>>,
    /// The names that a certificate may have in place of the server's IP address.
    hosts: Vec<ServerName<'static>>,
}

impl SignedOrPinned {
    fn new(authorities: Option<&Pem>) -> Result<Self, Message> {
        let trusted = match authorities {
            Some(pem) => pem.certificates()?,
            None => system_authorities()?,
        };

        let mut roots = RootCertStore::empty();
        let (added, _) = roots.add_parsable_certificates(trusted.iter().cloned());
        // A certificate that cannot be an authority is skipped here, because it may be the server's
        // own. The verifier still needs at least one authority, so a file with none is an error.
        if let Some(pem) = authorities
            && added == 0
        {
            let path = &pem.path;
            return Err(
                format!("{path} holds no certificate that can be trusted as an authority").into(),
            );
        }

        let signed = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider());
        let signed = signed.build().map_err(|error| error.to_string())?;
        let pinned = if authorities.is_some() {
            trusted
        } else {
            Vec::new()
        };
        Ok(Self {
            signed,
            pinned,
            hosts: Vec::new(),
        })
    }
}

impl ServerCertVerifier for SignedOrPinned {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verify = |name: &ServerName<'_>| {
            match self.signed.verify_server_cert(
                end_entity,
                intermediates,
                name,
                ocsp_response,
                now,
            ) {
                // rustls checks the dates before it returns this error.
                Err(error)
                    if is_authority_as_server(&error) && self.pinned.contains(end_entity) =>
                {
                    verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)?;
                    Ok(ServerCertVerified::assertion())
                }
                verified => verified,
            }
        };

        // The servers of a hosted Redis service announce IP addresses, but all present the
        // certificate for the host name in the URL. A server with that certificate's key could
        // already answer for that host, so accepting it does not trust anyone new.
        verify(server_name).or_else(|error| match server_name {
            ServerName::IpAddress(_) => self
                .hosts
                .iter()
                .find_map(|host| verify(host).ok())
                .ok_or(error),
            _ => Err(error),
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signed
            .verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signed
            .verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signed.supported_verify_schemes()
    }
}

/// Accepts any certificate: `tls=insecure`. An attacker who can change the traffic can read it, and
/// can pretend to be the server.
#[derive(Debug)]
struct AcceptAnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

fn is_authority_as_server(error: &Error) -> bool {
    matches!(error, Error::InvalidCertificate(CertificateError::Other(other)) if other.to_string().contains("CaUsedAsEndEntity"))
}

/// Why TLS failed.
pub(crate) enum Failure {
    /// No trusted authority has signed the server's certificate.
    UnknownIssuer,
    /// The client distrusts the server's certificate for another reason. The text says what to do.
    Distrusted(&'static str),
    /// The server does not accept the client. The text says what to do.
    Refused(&'static str),
    /// The server does not speak TLS.
    NoTls,
    /// A certificate of the server has a key or a signature that this library cannot check.
    Unsupported,
    /// The server has refused the first message. It may be reconfigured at any moment.
    NothingInCommon,
}

impl Failure {
    /// Finds the TLS failure in an I/O error, if its cause is known. `first` holds the first bytes
    /// that the server has sent.
    pub(crate) fn from_io_error(error: &std::io::Error, first: &[u8]) -> Option<Self> {
        let error = error.get_ref()?.downcast_ref::<Error>()?;
        Some(match error {
            // Older versions of rustls lack these variants.
            Error::InvalidCertificate(why)
                if format!("{why:?}").contains("UnsupportedSignatureAlgorithm") =>
            {
                Self::Unsupported
            }
            Error::AlertReceived(AlertDescription::HandshakeFailure)
                if first.first() == Some(&ALERT) =>
            {
                Self::NothingInCommon
            }
            Error::InvalidCertificate(CertificateError::UnknownIssuer) => Self::UnknownIssuer,
            Error::InvalidCertificate(why) => Self::Distrusted(match why {
                CertificateError::NotValidForName
                | CertificateError::NotValidForNameContext { .. } => {
                    "write the host as it appears in the certificate, or issue a certificate for \
                     this name (subjectAltName)"
                }
                _ if is_authority_as_server(error) => {
                    "it is self-signed: if it is the right server, name its certificate itself: ca=FILE"
                }
                CertificateError::Other(other)
                    if other.to_string().contains("UnsupportedCertVersion") =>
                {
                    "the server's certificate is X.509 version 1, which names no host: issue a \
                     version 3 certificate with subjectAltName"
                }
                _ => "check the server's certificate",
            }),
            // TLS 1.2 has no alert of its own for this.
            Error::AlertReceived(
                AlertDescription::CertificateRequired | AlertDescription::HandshakeFailure,
            ) => Self::Refused("give it a client certificate: cert=FILE&key=FILE"),
            Error::AlertReceived(
                AlertDescription::UnknownCA
                | AlertDescription::BadCertificate
                | AlertDescription::UnsupportedCertificate
                | AlertDescription::CertificateRevoked
                | AlertDescription::CertificateExpired
                | AlertDescription::CertificateUnknown
                | AlertDescription::AccessDenied,
            ) => Self::Refused("the server does not accept the client certificate in cert=FILE"),
            Error::InvalidMessage(_) => Self::NoTls,
            _ => return None,
        })
    }
}

pub(crate) const SUPPORTED: &str =
    "use certificates with RSA (PKCS #1), Ed25519, or P-256 or P-384 with SHA-256 or SHA-384";

/// The first byte of a TLS record with an alert.
const ALERT: u8 = 0x15;
