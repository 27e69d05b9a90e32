//! The `quorate.Diagnostics` service, which reports what the metrics must not reveal: the names of
//! keys and clients, and settings. It uses only local state, so it works without a leader.

use std::sync::Arc;

use quorate_core::primitives::error::RequestError;
use quorate_core::state::auth::{Identity, Rules};
use quorate_net::diagnostics::{PrefixLoadRequest, PrefixReport, PrefixRow, PrefixSpaceRequest};
use quorate_net::member_report::{ConnectError, MemberReport, MemberReportRequest, PrefixQuota};
use tonic::body::Body;
use tonic::{Request, Response, Status};

use super::lease::recount_holders;
use super::{HandlerFuture, reject, serve_without_stub};
use crate::event_loop::EventLoop;
use crate::rpc::Rpc;
use crate::services::pipeline::OrStatus as _;
use crate::services::pipeline::budget::run_blocking;
use crate::services::pipeline::caller::Caller;
use crate::telemetry::prefixes::{RowFilter, SpaceScan};

const ROWS_DEFAULT: usize = 20;
/// These limits bound the size of a response, and the memory of a scan.
const ROWS_MAX: usize = 1_000;
const PREFIX_BYTES_MAX: usize = 512;

pub(crate) fn route(event_loop: &EventLoop, request: http::Request<Body>) -> HandlerFuture {
    let caller = Caller::from_parts(event_loop, request.headers(), request.extensions());
    let state = event_loop.state();
    match Rpc::from_path(request.uri().path()) {
        Some(Rpc::PrefixLoad) => {
            serve_without_stub(state, request, move |it| load(caller.clone(), it))
        }
        Some(Rpc::PrefixSpace) => {
            serve_without_stub(state, request, move |it| space(caller.clone(), it))
        }
        Some(Rpc::MemberReport) => {
            serve_without_stub(state, request, move |it| member(caller.clone(), it))
        }
        _ => reject(Status::unimplemented(
            "unknown method of quorate.Diagnostics",
        )),
    }
}

async fn load(
    caller: Caller,
    request: Request<PrefixLoadRequest>,
) -> Result<Response<PrefixReport>, Status> {
    caller.authorize(Rpc::PrefixLoad).await?;
    let (state, limit) = (Arc::clone(caller.state()), request.get_ref().limit);
    respond(&caller, &[], limit, move |it| state.prefix_load.report(it)).await
}

async fn space(
    caller: Caller,
    request: Request<PrefixSpaceRequest>,
) -> Result<Response<PrefixReport>, Status> {
    caller.authorize(Rpc::PrefixSpace).await?;
    let PrefixSpaceRequest { limit, prefix } = request.into_inner();
    if prefix.len() > PREFIX_BYTES_MAX {
        let message = format!("quorate: the prefix is longer than {PREFIX_BYTES_MAX} bytes");
        return Err(Status::invalid_argument(message));
    }
    Reader::authorize(&caller, &prefix).await?;
    let state = caller.state();
    let _only_scan = state.space_scan_permit.acquire().await;
    let (mut scan, mut has_more) = (SpaceScan::new(&state.view, prefix.clone()), true);
    // Canceling the call ends the scan after the current slice.
    while has_more {
        let worker = state.gates.workers.acquire(1).await.or_status()?;
        let view = state.view.clone();
        let slice = move || {
            let _worker = worker;
            Ok((scan.run_slice(&view), scan))
        };
        (has_more, scan) = run_blocking(slice).await?;
    }
    respond(&caller, &prefix, limit, move |it| scan.report(it)).await
}

async fn member(
    caller: Caller,
    _: Request<MemberReportRequest>,
) -> Result<Response<MemberReport>, Status> {
    caller.authorize(Rpc::MemberReport).await?;
    let state = Arc::clone(caller.state());
    let leases = state.metrics.checks.leases.value();
    if state.holdings.begin_report(leases as u32) {
        recount_holders(&caller).await;
    }
    let worker = state.gates.workers.acquire(1).await.or_status()?;
    let reader = Reader::authorize(&caller, &[]).await?;
    let probes = caller.event_loop().peers().map(|it| it.probe_summaries());
    let connect_errors = probes.into_iter().flatten().filter_map(|probe| {
        let (peer, error) = (probe.member.0, probe.connect_error?);
        Some(ConnectError { peer, error })
    });
    let connect_errors = connect_errors.collect();
    let build = move || {
        let _worker = worker;
        let mut hot_keys = state.prefix_load.hot_keys();
        for row in &mut hot_keys.prefixes {
            if reader
                .rules
                .permit_range(&reader.identity, &row.prefix, &[])
                .is_err()
            {
                *row = PrefixRow {
                    load: row.load,
                    ..PrefixRow::default()
                };
            }
        }
        let quota = |(prefix, used_bytes, quota_bytes): (&str, u64, u64)| PrefixQuota {
            prefix: reader
                .permit(prefix.as_bytes())
                .ok()
                .map(|()| prefix.to_owned()),
            quota_bytes,
            used_bytes,
        };
        let is_admin = reader.rules.permit_admin(&reader.identity).is_ok();
        let mut report = MemberReport {
            settings: state.settings.report(is_admin),
            quotas: state.prefix_quotas.usage().map(quota).collect(),
            watches: state.holdings.watch_holders(),
            leases: state.holdings.lease_holders(),
            hot_keys: Some(hot_keys),
            connect_errors,
            jwt_ttl_seconds: state.guard.jwt_ttl().map(|it| it.as_secs()),
            clients: state.metrics.top_clients(),
        };
        if !is_admin {
            hide_other_clients(&mut report, &reader.identity.user);
        }
        Ok(report)
    };
    run_blocking(build).await.map(Response::new)
}

/// Removes the name of every client except `caller`. As in etcd, only the root role may list users.
fn hide_other_clients(report: &mut MemberReport, caller: &str) {
    let holders = report.watches.iter_mut().chain(&mut report.leases);
    let holders = holders.map(|it| (&mut it.user, &mut it.address, &mut it.agent));
    let clients = report.clients.iter_mut();
    let clients = clients.map(|it| (&mut it.user, &mut it.address, &mut it.agent));
    for (user, address, agent) in holders.chain(clients) {
        if user != caller {
            user.clear();
        }
        address.clear();
        agent.clear();
    }
}

/// Builds a report of the rows that the caller may read now, which can be long after the call began.
async fn respond(
    caller: &Caller,
    prefix: &[u8],
    limit: u32,
    report: impl FnOnce(&RowFilter<'_>) -> PrefixReport + Send + 'static,
) -> Result<Response<PrefixReport>, Status> {
    let limit = match limit as usize {
        0 => ROWS_DEFAULT,
        limit => limit.min(ROWS_MAX),
    };
    let worker = caller.state().gates.workers.acquire(1).await.or_status()?;
    let reader = Reader::authorize(caller, prefix).await?;
    let restricted = reader.permit(prefix).is_err();
    let build = move || {
        let _worker = worker;
        let is_visible = &|prefix: &[u8]| reader.permit(prefix).is_ok();
        let report = report(&RowFilter { limit, is_visible });
        Ok(PrefixReport {
            restricted,
            ..report
        })
    };
    run_blocking(build).await.map(Response::new)
}

/// A caller's read permissions.
struct Reader {
    identity: Identity,
    rules: Arc<Rules>,
}

impl Reader {
    /// Checks that the caller may see the total of `prefix`. The total of all keys names no key, but
    /// that of a chosen prefix would reveal whether such keys exist.
    async fn authorize(caller: &Caller, prefix: &[u8]) -> Result<Self, Status> {
        let identity = caller.identity().await.or_status()?.unwrap_or_default();
        let rules = caller.state().guard.rules.rules();
        let reader = Self { identity, rules };
        match reader.permit(prefix) {
            Err(RequestError::PermissionDenied) if prefix.is_empty() => Ok(reader),
            permitted => permitted.or_status().map(|()| reader),
        }
    }

    /// Checks read permission for every key under `prefix`.
    fn permit(&self, prefix: &[u8]) -> Result<(), RequestError> {
        let end = match prefix.iter().rposition(|it| *it != 0xff) {
            Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
            None => vec![0],
        };
        let first = if prefix.is_empty() { &[0] } else { prefix };
        self.rules.permit_range(&self.identity, first, &end)
    }
}
