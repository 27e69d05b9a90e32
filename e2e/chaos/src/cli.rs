//! The command line.

use std::ffi::OsString;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum as _;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use quorate_sim::scenario::chaos::Kind;

use crate::verdict::Verdict;

const SEEDS_MAX: u64 = 1_000_000;
const NO_FAULTS: &str = "none";

const AFTER_HELP: &str = "\
The command finds the cluster through these variables:
  ETCD_ENDPOINTS                    Comma-separated URLs of the three members
  ETCD_USERNAME, ETCD_PASSWORD      With --auth
  ETCD_CACERT, ETCD_CERT, ETCD_KEY  With --tls and --client-cert
  QUORATE_CHAOS_API                 URL of the HTTP API, which injects faults on demand
The ETCDCTL_ variables are set too. In the command's arguments, {endpoints} is replaced with all
URLs, {endpoint} with the first, {host} and {port} with its parts, and {addresses} with all
HOST:PORT pairs.

Verdicts (errors fail the run; warnings fail it only with --deny):
  missed-events    A watch was resumed or started too late, and the keys were not read again
  duplicate-write  A committed write whose response was lost was sent again, with a visible effect
  unfenced-write   A write that a lock protects committed after the lock had expired
  no-recovery      The client kept using an expired lease, token or revision, or did not replace it
  no-backoff       The client retried a failed request in a tight loop
  no-failover      The client stayed with a faulty member (always a warning)

Example:
  quorate-sim chaos --seeds 0..20 -- pytest tests/

Exit codes: 0 if all seeds pass, 1 if a seed fails or no fault was injected, 2 if the command could
not be run or sent no request, 130 if interrupted.";

/// Run any program that uses etcd against a real three-member cluster under faults, and check its
/// behavior.
#[derive(Debug, clap::Parser)]
#[command(
    name = "quorate-sim chaos",
    bin_name = "quorate-sim chaos",
    version,
    after_help = AFTER_HELP,
    args_conflicts_with_subcommands = true,
    disable_help_subcommand = true,
    override_usage = "quorate-sim chaos [OPTIONS] -- COMMAND [ARGUMENT]...\n       \
                      quorate-sim chaos serve [OPTIONS]"
)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) serve: Option<Serve>,
    /// Run the seeds from A up to but not including B [default: 0..8].
    #[arg(long, value_name = "A..B", value_parser = parse_seeds, conflicts_with = "seed")]
    pub(crate) seeds: Option<Range<u64>>,
    #[command(flatten)]
    pub(crate) options: Options,
    /// Number of seeds to run in parallel, each with its own cluster.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(crate) jobs: u16,
    /// Stop after the first failure.
    #[arg(long)]
    pub(crate) fail_fast: bool,
    /// Kill the command and fail the seed after this time. Also limits --ready and --check.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = nonzero_duration)]
    pub(crate) timeout: Duration,
    /// Rerun a failing seed up to this many times to find the faults that matter (0 to disable).
    #[arg(long, value_name = "N", default_value_t = 8)]
    pub(crate) shrink_runs: usize,
    /// Directory for the reports of seeds that fail or warn.
    #[arg(long, value_name = "DIR", default_value = "chaos")]
    pub(crate) out: PathBuf,
    /// Write the results of all seeds to this file as JUnit XML.
    #[arg(long, value_name = "FILE")]
    pub(crate) junit: Option<PathBuf>,
    /// Show the command's output on stderr while it runs.
    #[arg(long, short)]
    pub(crate) verbose: bool,
    /// The program to test, and its arguments.
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
    #[command(flatten)]
    pub(crate) service: Service,
}

/// The options for long-running programs.
#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Services")]
pub(crate) struct Service {
    /// Start the faults and the workload once this shell command succeeds.
    #[arg(long, value_name = "SCRIPT")]
    pub(crate) ready: Option<OsString>,
    /// Run this shell command during the faults. Without --stop-after, the run ends with it.
    #[arg(long, value_name = "SCRIPT")]
    pub(crate) workload: Option<OsString>,
    /// Run this shell command after the faults, and fail the seed if it fails.
    #[arg(long, value_name = "SCRIPT")]
    pub(crate) check: Option<OsString>,
    /// Stop the command with SIGTERM this long after it is ready, without failing.
    #[arg(long, value_name = "DURATION", value_parser = nonzero_duration)]
    pub(crate) stop_after: Option<Duration>,
    /// Restart the command when it exits with one of these comma-separated statuses.
    #[arg(long, value_name = "STATUSES", value_delimiter = ',', value_parser = clap::value_parser!(i32).range(0..=255))]
    pub(crate) restart_on: Vec<i32>,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Serve {
    /// Run the cluster without a command until Ctrl-C, and then print the verdicts.
    ///
    /// Prints the environment variables that a command would get. Faults come only from the HTTP
    /// API, unless you pass --seed, --faults or --scenario. Exits with 1 if a verdict is an error.
    Serve {
        /// Also start the web console, and show how to kill a member. Implies --allow no-failover.
        #[arg(long)]
        console: bool,
        #[command(flatten)]
        options: Options,
    },
}

/// The options that apply with and without a command.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Run only this seed.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(..u64::MAX))]
    pub(crate) seed: Option<u64>,
    /// Take the faults from this scenario file instead of generating them.
    #[arg(long, value_name = "FILE", conflicts_with = "faults")]
    pub(crate) scenario: Option<PathBuf>,
    /// Generate only these comma-separated kinds of fault [default: all except restore and
    /// lease-revoke].
    #[arg(long, value_name = "KINDS", value_delimiter = ',', value_parser = kind_parser())]
    pub(crate) faults: Vec<Option<Kind>>,
    /// Stop the faults this long after readiness or the first request [default: never, or 60s
    /// with `serve`].
    #[arg(long, value_name = "DURATION", value_parser = nonzero_duration)]
    pub(crate) faults_for: Option<Duration>,
    /// Grant leases for at most this long, so that long leases can expire in a short run.
    #[arg(long, value_name = "DURATION", value_parser = nonzero_duration)]
    pub(crate) max_lease_ttl: Option<Duration>,
    /// Serve clients on this port and the next two [default: free ports].
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65533))]
    pub(crate) port: Option<u16>,
    /// Enable authentication.
    #[arg(long)]
    pub(crate) auth: bool,
    /// Serve TLS, with a temporary CA.
    #[arg(long)]
    pub(crate) tls: bool,
    /// Serve TLS and require a client certificate.
    #[arg(long)]
    pub(crate) client_cert: bool,
    /// Fail on the warnings of these comma-separated verdicts, or on all with `warnings`.
    #[arg(long, value_name = "VERDICTS", value_delimiter = ',', value_parser = deny_parser(), hide_possible_values = true)]
    pub(crate) deny: Vec<Option<Verdict>>,
    /// Ignore these comma-separated verdicts.
    #[arg(
        long,
        value_name = "VERDICTS",
        value_delimiter = ',',
        hide_possible_values = true
    )]
    pub(crate) allow: Vec<Verdict>,
    /// The server binary: Quorate or etcd [default: quorate next to this binary].
    #[arg(long, value_name = "PATH")]
    pub(crate) binary: Option<PathBuf>,
    /// Print JSON Lines instead of text.
    #[arg(long)]
    pub(crate) json: bool,
}

impl Arguments {
    /// Returns the shell command that runs `seed` again.
    pub(crate) fn reproduce(&self, seed: u64) -> String {
        let options = &self.options;
        let mut words: Vec<OsString> = ["quorate-sim", "chaos"].map(Into::into).into();
        let mut flag = |name: &str, value: Option<OsString>| {
            words.extend(value.into_iter().flat_map(|value| [name.into(), value]));
        };
        let list = |names: Vec<&str>| (!names.is_empty()).then(|| names.join(",").into());
        let time = |duration: Duration| match duration.subsec_millis() {
            0 => format!("{}s", duration.as_secs()).into(),
            _ => format!("{}ms", duration.as_millis()).into(),
        };
        let kinds = options
            .faults
            .iter()
            .map(|it| it.map_or(NO_FAULTS, Kind::name));
        let denied = options
            .deny
            .iter()
            .map(|it| it.map_or("warnings", Verdict::id));
        let is_default_timeout = self.timeout == Duration::from_secs(300);
        flag("--seed", Some(seed.to_string().into()));
        flag("--scenario", options.scenario.clone().map(Into::into));
        flag("--faults", list(kinds.collect()));
        flag("--faults-for", options.faults_for.map(time));
        flag("--deny", list(denied.collect()));
        flag(
            "--allow",
            list(options.allow.iter().map(|it| it.id()).collect()),
        );
        flag("--binary", options.binary.clone().map(Into::into));
        flag(
            "--timeout",
            (!is_default_timeout).then(|| time(self.timeout)),
        );
        let service = &self.service;
        flag("--stop-after", service.stop_after.map(time));
        flag("--ready", service.ready.clone());
        flag("--workload", service.workload.clone());
        flag("--check", service.check.clone());
        for status in &service.restart_on {
            flag("--restart-on", Some(status.to_string().into()));
        }
        flag("--max-lease-ttl", options.max_lease_ttl.map(time));
        flag("--port", options.port.map(|it| it.to_string().into()));
        let switches = [
            ("--auth", options.auth),
            ("--tls", options.tls),
            ("--client-cert", options.client_cert),
            ("--", true),
        ];
        words.extend(switches.iter().filter(|it| it.1).map(|it| it.0.into()));
        let words = words.iter().chain(&self.command);
        let words: Vec<_> = words.map(|word| shell_quote(word.as_bytes())).collect();
        words.join(" ")
    }
}

/// Quotes a word for bash, on one line and without control characters.
pub(crate) fn shell_quote(word: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_./:,=@+%".contains(byte);
    match std::str::from_utf8(word) {
        Ok(text) if !text.is_empty() && word.iter().all(is_plain) => text.to_owned(),
        Ok(text) if !text.contains(char::is_control) => {
            format!("'{}'", text.replace('\'', r"'\''"))
        }
        _ => format!("$'{}'", word.escape_ascii()),
    }
}

/// Parses a kind of fault, or `none`.
fn kind_parser() -> impl clap::builder::TypedValueParser<Value = Option<Kind>> {
    let names = Kind::NAMES.map(|(name, _)| name).into_iter();
    PossibleValuesParser::new(names.chain([NO_FAULTS])).map(|name| {
        let mut kinds = Kind::NAMES.into_iter();
        kinds.find(|it| it.0 == name).map(|(_, kind)| kind)
    })
}

/// Parses a verdict, or `warnings` for all of them.
fn deny_parser() -> impl clap::builder::TypedValueParser<Value = Option<Verdict>> {
    let names = Verdict::value_variants().iter().map(|it| it.id());
    let parser = PossibleValuesParser::new(names.chain(["warnings"]));
    parser.map(|name| Verdict::from_str(&name, false).ok())
}

fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let (first, end) = text
        .split_once("..")
        .ok_or("expected A..B, such as 0..20")?;
    let parse = |part: &str| part.parse::<u64>().map_err(|it| format!("{part}: {it}"));
    let (first, end) = (parse(first)?, parse(end)?);
    match end.saturating_sub(first) {
        1..=SEEDS_MAX => Ok(first..end),
        _ => Err(format!("the range must hold 1 to {SEEDS_MAX} seeds")),
    }
}

fn nonzero_duration(text: &str) -> Result<Duration, String> {
    match quorate_sim_search::parse_duration(text)? {
        duration if duration >= Duration::from_millis(1) => Ok(duration),
        _ => Err("expected a duration of at least 1ms, such as 500ms, 30s or 10m".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn the_reproduction_keeps_the_options_that_affect_a_run() {
        let line = "chaos --seeds 0..9 --jobs 2 --auth --faults crash,restore --deny warnings \
                    --stop-after 1.5s --junit out.xml -- serve";
        let arguments = Arguments::parse_from(line.split(' ').chain(["it's", "a\nb"]));
        let expected = "quorate-sim chaos --seed 7 --faults crash,restore --deny warnings \
                        --stop-after 1500ms --auth -- serve 'it'\\''s' $'a\\nb'";
        assert_eq!(arguments.reproduce(7), expected);
    }

    #[test]
    fn the_reproduction_keeps_the_options_of_a_service() {
        let line = "chaos --seed 7 --ready a --workload b --check c --restart-on 1 \
                    --max-lease-ttl 2s --port 4000 -- d";
        let arguments = Arguments::parse_from(line.split(' '));
        assert_eq!(arguments.reproduce(7), format!("quorate-sim {line}"));
    }
}
