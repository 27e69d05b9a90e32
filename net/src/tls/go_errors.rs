//! Translates rustls errors into the messages of Go's `crypto/tls`, which users and tools search
//! for.

use std::io;

use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};

/// Returns the message that Go would report for this handshake error.
pub fn reason(error: &io::Error) -> String {
    match as_rustls_error(error) {
        Some(inner) => describe_rustls_error(inner),
        None if error.kind() == io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
        None => error.to_string(),
    }
}

/// Returns whether the remote side closed the connection with a TLS alert.
pub fn is_alert(error: &io::Error) -> bool {
    matches!(as_rustls_error(error), Some(Error::AlertReceived(_)))
}

/// Returns whether the handshake failed because the remote certificate or its CA has expired.
pub fn is_expired(error: &io::Error) -> bool {
    use CertificateError::{Expired, ExpiredContext};
    matches!(
        as_rustls_error(error),
        Some(Error::InvalidCertificate(Expired | ExpiredContext { .. }))
    )
}

/// Returns whether the handshake error suggests a plaintext server, which responds with non-TLS
/// data or closes the connection.
pub(crate) fn is_not_tls(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionReset, UnexpectedEof};
    matches!(as_rustls_error(error), Some(Error::InvalidMessage(_)))
        || matches!(error.kind(), ConnectionReset | UnexpectedEof)
}

fn as_rustls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

fn describe_rustls_error(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::Revoked) => {
            "transport: certificate revoked".to_owned()
        }
        Error::InvalidCertificate(CertificateError::NotValidForName) => {
            "client certificate authentication failed".to_owned()
        }
        Error::InvalidCertificate(cause) => {
            format!(
                "tls: failed to verify certificate: x509: {}",
                describe_certificate_error(cause)
            )
        }
        Error::NoCertificatesPresented => "tls: client didn't provide a certificate".to_owned(),
        Error::InvalidMessage(_) => {
            "tls: first record does not look like a TLS handshake".to_owned()
        }
        Error::AlertReceived(alert) => match describe_alert(*alert) {
            Some(message) => format!("remote error: tls: {message}"),
            None => format!("remote error: tls: alert({})", u8::from(*alert)),
        },
        Error::General(message) => message.clone(),
        other => format!("tls: {other}"),
    }
}

pub(super) fn describe_certificate_error(error: &CertificateError) -> String {
    match error {
        // Report `BadSignature` as an unknown issuer too, because it usually means that a different
        // CA with the same name signed the certificate.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "certificate signed by unknown authority".to_owned()
        }
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => {
            format!("certificate has expired or is not yet valid: {error}")
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "certificate specifies an incompatible key usage".to_owned()
        }
        CertificateError::BadEncoding => "malformed certificate".to_owned(),
        CertificateError::Other(reason) => reason.to_string(),
        other => other.to_string(),
    }
}

fn describe_alert(alert: AlertDescription) -> Option<&'static str> {
    Some(match alert {
        AlertDescription::CloseNotify => "close notify",
        AlertDescription::UnexpectedMessage => "unexpected message",
        AlertDescription::BadRecordMac => "bad record MAC",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::IllegalParameter => "illegal parameter",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::DecodeError => "error decoding message",
        AlertDescription::DecryptError => "error decrypting message",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::InsufficientSecurity => "insufficient security level",
        AlertDescription::InternalError => "internal error",
        AlertDescription::NoApplicationProtocol => "no application protocol",
        AlertDescription::CertificateRequired => "certificate required",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message_of(error: Error) -> String {
        reason(&io::Error::new(io::ErrorKind::InvalidData, error))
    }

    #[test]
    fn errors_use_go_messages() {
        assert_eq!(
            message_of(CertificateError::UnknownIssuer.into()),
            "tls: failed to verify certificate: x509: certificate signed by unknown authority"
        );
        assert_eq!(
            message_of(Error::AlertReceived(AlertDescription::UnknownCA)),
            "remote error: tls: unknown certificate authority"
        );
        assert_eq!(
            message_of(CertificateError::NotValidForName.into()),
            "client certificate authentication failed"
        );
        assert_eq!(
            message_of(Error::NoCertificatesPresented),
            "tls: client didn't provide a certificate"
        );
        let other = io::Error::other("x509: certificate is valid for a, not b");
        assert_eq!(reason(&other), "x509: certificate is valid for a, not b");
        assert_eq!(reason(&io::ErrorKind::UnexpectedEof.into()), "EOF");
    }
}
