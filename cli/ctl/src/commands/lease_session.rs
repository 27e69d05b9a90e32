//! The interruptible wait for ownership that `lock` and `elect` share.
//! Also has the SIGINT and SIGTERM handling of all long-running commands.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use quorate_client::{Client, Error, KeyValue, Ownership, ResponseHeader, Session};
use quorate_proto::etcdserverpb as pb;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;

use crate::failure::Failure;
use crate::output::{Output, Printer};

/// How long a session that has failed tries to revoke its lease. The lease expires in any case.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Listens for SIGINT and SIGTERM, which request a graceful shutdown.
pub(super) struct ShutdownSignal([Signal; 2]);

impl ShutdownSignal {
    pub(super) fn new() -> Result<Self, Failure> {
        let interrupt = signal(SignalKind::interrupt())?;
        let terminate = signal(SignalKind::terminate())?;
        quorate_daemon::signals::use_graceful_shutdown();
        Ok(Self([interrupt, terminate]))
    }

    /// Waits for the next SIGINT or SIGTERM.
    pub(super) async fn recv(&mut self) {
        let [interrupt, terminate] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }
}

/// Waits to own the lock or election `name`. Returns `None` if the lease or the key is lost first.
pub(super) async fn acquire(
    client: Client,
    name: &OsStr,
    value: &[u8],
    ttl: i64,
    shutdown: &mut ShutdownSignal,
) -> Result<Option<Ownership>, Failure> {
    let mut lease = None;
    let wait = async {
        let session = Session::new(&client, ttl).await?;
        lease = Some(session.lease_id());
        session.campaign(name.as_bytes(), value).await
    };
    let result = tokio::select! {
        biased;
        () = shutdown.recv() => Err(Failure::general("context canceled")),
        result = wait => match result {
            Ok(ownership) => return Ok(Some(ownership)),
            Err(Error::SessionLost(_)) => Ok(None),
            Err(error) => Err(error.into()),
        },
    };
    if let Some(lease) = lease {
        // The process would exit before the dropped session has left the queue.
        let _ = timeout(CLEANUP_TIMEOUT, client.lease_revoke(lease)).await;
    }
    result
}

/// Prints the owner's key as `get` does.
pub(super) fn print_ownership(printer: &Printer, ownership: &Ownership) -> Result<(), Failure> {
    let read = ownership.acquired();
    print_key(printer, read.header(), read.kvs().first(), read.count())
}

pub(super) fn print_key(
    printer: &Printer,
    header: Option<&ResponseHeader>,
    kv: Option<&KeyValue>,
    count: i64,
) -> Result<(), Failure> {
    printer.print(Output::Range(&pb::RangeResponse {
        header: header.cloned().map(Into::into),
        kvs: Vec::from_iter(kv.cloned().map(Into::into)),
        more: false,
        count,
    }))
}
