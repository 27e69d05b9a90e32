//! Explains why a member serves no status.

use super::finding::{Finding, finding};
use super::metrics::Metrics;

/// Parts of the client's connection errors, which are only text, each with its remedy. The first
/// match applies. An error that starts with "remote error" is the member's verdict on this client.
const TLS_REMEDIES: [(&str, &str); 9] = [
    (
        "remote error: tls: expired",
        "the member finds that the certificate in --cert, or its CA, has expired or is not yet \
         valid; renew it, or correct the member's clock",
    ),
    (
        "remote error: tls: certificate required",
        "the member requires a client certificate; pass --cert and --key",
    ),
    (
        "remote error: tls",
        "the member rejects this client's TLS settings; search its log for \"rejected \
         connection\", and compare --cert with its --trusted-ca-file and --client-crl-file",
    ),
    (
        "certificate has expired",
        "renew the member's --cert-file, or the CA in --cacert if that has expired \
         (`openssl x509 -noout -dates -in FILE`); the member reloads its files without a restart",
    ),
    (
        "unknown authority",
        "pass the CA that signed the member's --cert-file as --cacert",
    ),
    (
        "certificate",
        "check the issuer, host names and expiry date of the client and server certificates \
         (`openssl x509 -noout -text -in FILE`)",
    ),
    (
        "TLS handshake",
        "the member does not serve TLS at this endpoint; use an http:// endpoint",
    ),
    ("h2 protocol error", USE_TLS),
    ("invalid HTTP version", USE_TLS),
];

const USE_TLS: &str =
    "the endpoint may require TLS, or not be a client port; use https:// and pass --cacert";
const REACH_PEERS: &str = "start the other members; if they run, search this member's log for \
                           \"failed to dial peer\" and theirs for \"rejected connection\", which \
                           give the network or certificate error";

/// Returns whether the connection reached a server, and then failed because of TLS.
pub(super) fn is_tls_error(error: &str) -> bool {
    TLS_REMEDIES.iter().any(|it| error.contains(it.0))
}

/// `id` is 0 if it is unknown.
pub(crate) fn diagnose_unreachable(error: &str, id: u64) -> Finding {
    let problem = format!("unreachable: {error}");
    if let Some((_, remedy)) = TLS_REMEDIES.iter().find(|it| error.contains(it.0)) {
        return finding(problem, *remedy).critical();
    }
    let id = match id {
        0 => "ID".to_owned(),
        id => format!("{id:x}"),
    };
    let remedy = format!(
        "check the member's log and start it if it is down; if it runs, check the endpoint's \
         address and scheme; if it is permanently lost, run `quoratectl member remove {id}`, then \
         `quoratectl member add`"
    );
    finding(problem, remedy).critical().or_without_quorum(
        "check the member's log and start it if it is down; if it runs, check the endpoint's \
         address and scheme; if a majority is permanently lost, run `quorateutl recover` on a \
         survivor",
    )
}

pub(super) fn diagnose_misrouted(reason: &str) -> Finding {
    finding(
        format!("unreachable: {reason}"),
        "if `quoratectl member list` lacks that ID, the process there belongs to another cluster; \
         stop it. Otherwise, start this member if it is down, and give its own address instead of \
         a load balancer's in --endpoints and in its --advertise-client-urls",
    )
    .critical()
}

pub(super) fn diagnose_silent() -> Finding {
    finding(
        "starting or frozen: it accepts connections but does not respond, as a member does until \
         it has loaded its data and reached a quorum",
        format!(
            "search its log for \"still starting\", or pass its --listen-metrics-urls as \
             --metrics-endpoints. If it waits for the cluster, {REACH_PEERS}. If it has finished \
             starting, look for a stopped process, a hung disk or too many connections"
        ),
    )
    .critical()
}

pub(super) fn check_starting(metrics: &Metrics<'_>) -> Option<Finding> {
    let phase = metrics.label("quorate_starting", "phase")?;
    let seconds = metrics.value("quorate_start_phase_seconds", &format!("\"{phase}\""))?;
    let wait = "wait; if its log reports no progress, check the disk (`dmesg`)";
    let (activity, remedy) = match phase.as_str() {
        "directory" => (
            "opening its data directory",
            "stop any other process that uses the directory",
        ),
        "log" => ("reading its WAL", wait),
        "checkpoint" => ("reading its checkpoint", wait),
        _ => ("waiting for a quorum of the other members", REACH_PEERS),
    };
    let problem = format!("starting: it has been {activity} for {seconds:.0} s");
    Some(finding(problem, remedy).critical())
}
