//! Loads certificates, keys, CA bundles and revocation lists, and reloads them when their files
//! change.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::{fmt, io};

use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::sign::CertifiedKey;

use super::info::TlsError;
use super::x509::{RevocationList, Roots};
use super::{go_errors, pem};

/// A file's ctime (seconds and nanoseconds), size and inode number, used to detect changes. Unlike
/// the modification time, the ctime also changes with `cp -p` and `chmod`.
type FileStamp = Option<(i64, i64, u64, u64)>;

/// A value that is built from files and rebuilt when they change.
pub(super) struct Reloadable<T> {
    files: Vec<PathBuf>,
    read: Reader<T>,
    state: Mutex<ReloadState<T>>,
}

type Reader<T> = Box<dyn Fn(&[PathBuf]) -> Result<T, TlsError> + Send + Sync>;

impl<T> fmt::Debug for Reloadable<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reloaded").field(&self.files).finish()
    }
}

#[derive(Debug)]
struct ReloadState<T> {
    /// Metadata of the files, taken just before they were last read.
    stamps: Vec<FileStamp>,
    value: Arc<T>,
    /// The error from the last reload, if it failed.
    error: Option<Arc<TlsError>>,
}

impl<T> Reloadable<T> {
    pub(super) fn new(
        files: Vec<PathBuf>,
        read: impl Fn(&[PathBuf]) -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Self, TlsError> {
        let stamps = stamps(&files);
        let value = Arc::new(read(&files)?);
        Ok(Self {
            files,
            read: Box::new(read),
            state: Mutex::new(ReloadState {
                stamps,
                value,
                error: None,
            }),
        })
    }

    /// Reloads the value if a file has changed, and returns it. If the last reload failed, returns
    /// the last valid value together with the error.
    ///
    /// Every call retries a failed reload, because the cause can end without a change to the files,
    /// as a shortage of file descriptors does.
    pub(super) fn current(&self) -> (Arc<T>, Option<Arc<TlsError>>) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let stamps = stamps(&self.files);
        let has_changed = stamps != state.stamps;
        if has_changed || state.error.is_some() {
            state.stamps = stamps;
            match (self.read)(&self.files) {
                Ok(value) => {
                    state.value = Arc::new(value);
                    state.error = None;
                }
                Err(error) => {
                    if has_changed {
                        tracing::warn!(error = %error, "cannot reload a changed TLS file");
                    }
                    state.error = Some(Arc::new(error));
                }
            }
        }
        (Arc::clone(&state.value), state.error.clone())
    }
}

fn stamps(files: &[PathBuf]) -> Vec<FileStamp> {
    let stamp = |file: &PathBuf| {
        let stat = std::fs::metadata(file).ok()?;
        Some((stat.ctime(), stat.ctime_nsec(), stat.len(), stat.ino()))
    };
    files.iter().map(stamp).collect()
}

/// Reads a certificate chain and its private key. `files` is `[certificate, key]`.
pub(super) fn read_pair(
    files: &[PathBuf],
    provider: &CryptoProvider,
) -> Result<CertifiedKey, TlsError> {
    let [cert_file, key_file] = files else {
        panic!("expected a certificate file and a key file");
    };
    // As in Go, read both files before parsing either, so that a missing file is reported first.
    let (chain, key) = (read(cert_file)?, read(key_file)?);
    let chain = pem::chain(&chain).map_err(|message| invalid_content(cert_file, message))?;
    let key = pem::private_key(&key).map_err(|message| invalid_content(key_file, message))?;
    pem::check_certificate(&chain[0]).map_err(|message| invalid_content(cert_file, message))?;
    pem::pair(chain, key, provider).map_err(|message| invalid_content(key_file, message))
}

/// Loads the CAs from the file `ca_file`. If `ca_file` is an empty string, loads the system's CAs.
pub(super) fn trusted_roots(ca_file: &str) -> Result<Roots, TlsError> {
    if ca_file.is_empty() {
        return Ok(system_roots());
    }
    read_ca_bundle(ca_file.as_ref())
}

/// Reads the trusted CAs from a PEM file.
///
/// A certificate that Go's X.509 parser would reject is skipped with a warning. etcd rejects the
/// whole file in that case, but one old certificate in a large bundle should not stop a member.
fn read_ca_bundle(path: &Path) -> Result<Roots, TlsError> {
    let certificates =
        pem::ca_bundle(&read(path)?).map_err(|message| invalid_content(path, message))?;
    let mut roots = Roots::default();
    let mut problem = "the file contains no certificate".to_owned();
    for certificate in certificates {
        if let Err(error) = roots.add(certificate) {
            problem = format!("x509: {}", go_errors::describe_certificate_error(&error));
            tracing::warn!(path = %path.display(), error = problem, "ignoring an invalid CA certificate");
        }
    }
    if roots.is_empty() {
        return Err(invalid_content(path, problem));
    }
    Ok(roots)
}

/// Loads the system's trusted CAs.
fn system_roots() -> Roots {
    let mut roots = Roots::default();
    // Ignore errors: an unreadable or invalid certificate is simply not trusted.
    for certificate in rustls_native_certs::load_native_certs().certs {
        let _ = roots.add(certificate);
    }
    roots
}

/// Reads all certificate revocation lists (CRLs) in a file.
pub(super) fn read_crls(files: &[PathBuf]) -> Result<RevocationList, TlsError> {
    let [path] = files else {
        panic!("expected exactly one CRL file");
    };
    RevocationList::parse(&read(path)?).map_err(|message| invalid_content(path, message))
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path).map_err(|error| TlsError::File {
        path: path.to_owned(),
        words: match error.kind() {
            io::ErrorKind::NotFound => "no such file or directory".to_owned(),
            io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
            _ => error.to_string(),
        },
    })
}

fn invalid_content(path: &Path, message: impl Into<String>) -> TlsError {
    TlsError::Content {
        path: path.to_owned(),
        words: message.into(),
    }
}
