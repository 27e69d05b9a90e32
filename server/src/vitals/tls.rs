//! Detects TLS faults that certificate dates do not show: replaced files that the member cannot
//! use, and clients whose certificates have expired.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Mutex;
use std::time::Duration;

use quorate_net::tls::{ClientTls, ServerTls, TlsError, TlsInfo};
use tracing::warn;

use crate::host::lock;

/// A rejected client is reported for this long.
const REJECTION_WINDOW: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct TlsFaults {
    /// Whether the files of each side are unusable.
    unusable: Mutex<BTreeMap<&'static str, bool>>,
    last_expired_client: Mutex<Option<Duration>>,
}

/// The configured TLS files of the `client` or `peer` side.
#[derive(Debug)]
pub(crate) struct TlsFiles {
    side: &'static str,
    info: TlsInfo,
    stamps: [Stamp; 6],
}

/// A file's inode number, size and ctime.
type Stamp = Option<(u64, u64, i64, i64)>;

impl TlsFaults {
    pub(crate) fn unusable(&self) -> BTreeMap<&'static str, bool> {
        lock(&self.unusable).clone()
    }

    pub(crate) fn set_unusable(&self, side: &'static str, is_unusable: bool) {
        lock(&self.unusable).insert(side, is_unusable);
    }

    pub(crate) fn on_expired_client(&self, now: Duration) {
        *lock(&self.last_expired_client) = Some(now);
    }

    pub(crate) fn has_expired_client(&self, now: Duration) -> bool {
        lock(&self.last_expired_client).is_some_and(|it| now < it + REJECTION_WINDOW)
    }
}

impl TlsFiles {
    pub(crate) fn new(side: &'static str, info: TlsInfo) -> Self {
        let stamps = stamps(&info);
        Self { side, info, stamps }
    }

    /// Tries to load the files if they have changed or were unusable. Returns whether they changed.
    pub(super) fn check(&mut self, faults: &TlsFaults) -> bool {
        let previous = std::mem::replace(&mut self.stamps, stamps(&self.info));
        let has_changed = previous != self.stamps;
        let was_unusable = faults.unusable().get(self.side) == Some(&true);
        let error = (has_changed || was_unusable).then(|| self.load().err());
        let error = error.flatten();
        faults.set_unusable(self.side, error.is_some());
        if let Some(error) = error.filter(|_| has_changed) {
            warn!(side = self.side, %error, "cannot use the changed TLS files");
        }
        has_changed
    }

    fn load(&self) -> Result<(), TlsError> {
        ServerTls::new(&self.info)?;
        if !self.info.client_cert_file.is_empty() {
            ClientTls::new(&self.info)?;
        }
        Ok(())
    }
}

fn stamps(info: &TlsInfo) -> [Stamp; 6] {
    let files = [
        &info.cert_file,
        &info.key_file,
        &info.client_cert_file,
        &info.client_key_file,
        &info.trusted_ca_file,
        &info.crl_file,
    ];
    files.map(|file| {
        let stat = std::fs::metadata(file).ok()?;
        Some((stat.ino(), stat.len(), stat.ctime(), stat.ctime_nsec()))
    })
}
