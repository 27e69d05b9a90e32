//! Runs the seeds, shrinks their failures and reports the results. Also implements `serve`.

use std::io::{IsTerminal as _, Write as _};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_sim::scenario::chaos::{Kind, Script};
use quorate_sim::search::parallel::parallel_for_each;
use rustix::process::{Resource, getrlimit, setrlimit};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::cli::{Arguments, Options, shell_quote};
use crate::cluster::require_binary;
use crate::outcome::{Failure, Outcome, Policy};
use crate::plan::{self, Plan};
use crate::program::{Program, RECOVERY_TIME, Variables};
use crate::reaper::Reaper;
use crate::report::{self, Report, Summary};
use crate::run::{Client, Setup};
use crate::shrink::{Shrunk, shrink};
use crate::state::lock;
use crate::verdict::{self, Verdict};

const DEFAULT_SEEDS: std::ops::Range<u64> = 0..8;
/// A lease expiry waits for a quarter of a run whose length is known, but at least this long.
const EXPIRY_WAIT: Duration = Duration::from_secs(5);
const SERVE_SAFETY: Duration = Duration::from_secs(60);
const OPEN_FILES: u64 = 65_536;
const INTERRUPTED: u8 = 130;

/// The source of each seed's faults.
enum Planner {
    Scenario(Script),
    Generated(Vec<Kind>),
}

struct Search<'a> {
    arguments: &'a Arguments,
    planner: Planner,
    setup: Setup,
    program: Program,
    /// The failures that have been shrunk. Only the first seed with each failure is.
    shrunk: Mutex<Vec<Failure>>,
    has_requests: AtomicBool,
    is_stopped: AtomicBool,
}

/// Runs the command with each seed.
pub(crate) fn search(arguments: &Arguments) -> Result<ExitCode, String> {
    if arguments.command.is_empty() {
        return Err("no command to test: put it after `--`, as in \
                    `quorate-sim chaos -- pytest tests/`, or see --help"
            .to_owned());
    }
    let options = &arguments.options;
    if options.port.is_some() && arguments.jobs > 1 {
        return Err("parallel seeds cannot share a port: remove --port or --jobs".to_owned());
    }
    let planner = Planner::new(options)?;
    let single = options.seed.or(planner.seed()).map(|seed| seed..seed + 1);
    let seeds = arguments.seeds.clone().or(single).unwrap_or(DEFAULT_SEEDS);
    let mut setup = setup(options, &planner)?;
    let mentions = |text| {
        arguments
            .command
            .iter()
            .any(|it| it.to_string_lossy().contains(text))
    };
    if (mentions("{endpoint}") || mentions("{port}"))
        && !mentions("{endpoints}")
        && !mentions("{addresses}")
    {
        // A client that is given one endpoint has nowhere to fail over to.
        setup.policy.allow.push(Verdict::NoFailover);
    }
    let search = Search {
        arguments,
        setup,
        planner,
        program: Program {
            words: arguments.command.clone(),
            service: arguments.service.clone(),
            timeout: arguments.timeout,
            shows_output: arguments.verbose,
        },
        shrunk: Mutex::default(),
        has_requests: AtomicBool::new(false),
        is_stopped: AtomicBool::new(false),
    };
    let (mut summary, mut error) = (Summary::default(), None);
    let count = (seeds.end - seeds.start) as usize;
    let work = |number| search.run_seed(seeds.start + number as u64);
    parallel_for_each(
        arguments.jobs.into(),
        count,
        work,
        |_, result| match result {
            Some(Ok(report)) => {
                search.print(&report);
                summary.add(&report);
                if let Planner::Scenario(script) = &search.planner {
                    let injected = report.outcome.trace.injected().filter_map(|it| it.planned);
                    let names = script.fault_names(report.plan.seed);
                    summary.planned.add(names, &Vec::from_iter(injected));
                }
            }
            Some(Err(message)) => drop(error.get_or_insert(message)),
            None => {}
        },
    );
    let is_interrupted = search.setup.is_interrupted.load(Ordering::Relaxed);
    if is_interrupted {
        error = Some("interrupted before all seeds had finished".to_owned());
    }
    if let Some(path) = &arguments.junit {
        report::write_file(path, &summary.junit(error.as_deref()))?;
    }
    if let Some(error) = error.filter(|_| !is_interrupted) {
        return Err(error);
    }
    let expects_faults = search.planner.kinds().next().is_some();
    print(&match options.json {
        true => summary.json().to_string(),
        false => summary.text(),
    });
    if is_interrupted {
        return Ok(ExitCode::from(INTERRUPTED));
    }
    let is_untested = expects_faults && !summary.has_faults();
    Ok(ExitCode::from(u8::from(
        summary.has_failures() || is_untested,
    )))
}

/// Runs a cluster for external clients until Ctrl-C.
pub(crate) fn serve(options: &Options, has_console: bool) -> Result<ExitCode, String> {
    let current = std::env::current_exe().map_err(|error| error.to_string())?;
    let console = has_console.then(|| current.with_file_name("quoratectl"));
    console.as_deref().map_or(Ok(()), require_binary)?;
    let mut planner = Planner::new(options)?;
    if options.scenario.is_none() && options.seed.is_none() && options.faults.is_empty() {
        planner = Planner::Generated(Vec::new());
    }
    let plan = planner.plan(options.seed.or(planner.seed()).unwrap_or(0), options, None);
    let announce = |variables: &Variables| {
        let export = |(name, value): &(&str, String)| {
            format!("export {name}={}", shell_quote(value.as_bytes()))
        };
        if options.json {
            let fields = variables.iter().cloned();
            print(&serde_json::Value::from_iter(fields).to_string());
        } else {
            print(&variables.iter().map(export).collect::<Vec<_>>().join("\n"));
            eprintln!("The cluster is ready. Press Ctrl-C to stop it and see the verdicts.");
            let api = variables.iter().find(|it| it.0 == "QUORATE_CHAOS_API");
            if has_console && let Some((_, api)) = api {
                let fault = r#"{"do": "crash", "node": "leader", "for": "15s"}"#;
                eprintln!("\nTo kill the leader for 15 seconds, run this in another terminal:");
                eprintln!("  curl {api}/faults -d '{fault}'\n\nWatch the recovery in the console:");
            }
        }
    };
    let client = Client::External {
        announce: &announce,
        console,
    };
    let mut setup = setup(options, &planner)?;
    if has_console {
        // The console polls each member's advertised URL, even while that member is down.
        setup.policy.allow.push(Verdict::NoFailover);
    }
    let outcome = setup.run(&plan, &client)?;
    let report = Report::new(plan, outcome, String::new());
    print(&match options.json {
        true => report.json().to_string(),
        false => report.text(),
    });
    Ok(ExitCode::from(u8::from(report.outcome.has_failed())))
}

impl Search<'_> {
    /// Runs, shrinks and saves one seed. Returns `None` if the search has already stopped.
    fn run_seed(&self, seed: u64) -> Option<Result<Report, String>> {
        if self.is_stopped.load(Ordering::Relaxed) {
            return None;
        }
        let result = self.try_run_seed(seed);
        if result.is_err() {
            self.is_stopped.store(true, Ordering::Relaxed);
        }
        Some(result)
    }

    fn try_run_seed(&self, seed: u64) -> Result<Report, String> {
        let plan = self
            .planner
            .plan(seed, &self.arguments.options, Some(&self.program));
        let outcome = self.setup.run(&plan, &Client::Program(&self.program))?;
        if !outcome.was_ready {
            return Err(report::not_ready(&outcome));
        }
        let has_requests = !outcome.trace.calls.is_empty() || outcome.trace.has_opaque_reads;
        // Once a seed has shown that the command can connect, a silent run is just a result.
        if !self.has_requests.fetch_or(has_requests, Ordering::Relaxed) && !has_requests {
            return Err(report::no_requests(&outcome));
        }
        let mut report = Report::new(plan, outcome, self.arguments.reproduce(seed));
        let failure = report.outcome.failures().next();
        if let Some(failure) = failure {
            self.is_stopped
                .fetch_or(self.arguments.fail_fast, Ordering::Relaxed);
            let is_first = {
                let mut shrunk = lock(&self.shrunk);
                (!shrunk.contains(&failure)).then(|| shrunk.push(failure))
            };
            if is_first.is_some() && self.arguments.shrink_runs > 0 {
                report.shrunk = match self.shrink(&report.plan, &report.outcome, failure) {
                    Err(_) if self.setup.is_interrupted.load(Ordering::Relaxed) => None,
                    shrunk => Some(shrunk?),
                };
            }
        }
        if failure.is_some() || !report.outcome.findings.is_empty() {
            report.save(&self.arguments.out.join(seed.to_string()))?;
        }
        Ok(report)
    }

    fn shrink(&self, plan: &Plan, outcome: &Outcome, failure: Failure) -> Result<Shrunk, String> {
        if std::io::stderr().is_terminal() {
            eprintln!("seed {} failed; rerunning it with fewer faults", plan.seed);
        }
        let program = Program {
            shows_output: false,
            ..self.program.clone()
        };
        let suspects = verdict::suspects(&outcome.trace, outcome.findings.first());
        shrink(&suspects, self.arguments.shrink_runs, |kept| {
            let faults = kept.iter().map(|index| plan.faults[*index].clone());
            let plan = Plan {
                faults: faults.collect(),
                ..plan.clone()
            };
            let rerun = self.setup.run(&plan, &Client::Program(&program))?;
            Ok(rerun.failures().any(|it| it == failure))
        })
    }

    fn print(&self, report: &Report) {
        let is_open = print(&match self.arguments.options.json {
            true => report.json().to_string(),
            false => report.text(),
        });
        self.is_stopped.fetch_or(!is_open, Ordering::Relaxed);
    }
}

impl Planner {
    fn new(options: &Options) -> Result<Self, String> {
        let planner = match &options.scenario {
            Some(path) => {
                let file = path.display().to_string();
                let text = std::fs::read_to_string(path);
                let text = text.map_err(|it| format!("cannot read the scenario {file}: {it}"))?;
                Self::Scenario(Script::parse(&file, &text).map_err(|it| it.to_string())?)
            }
            None if options.faults.is_empty() => Self::Generated(plan::default_kinds(options.auth)),
            None => Self::Generated(options.faults.iter().flatten().copied().collect()),
        };
        if !options.auth && planner.kinds().any(|kind| kind == Kind::TokenExpiry) {
            return Err("the fault \"token-expiry\" requires --auth".to_owned());
        }
        Ok(planner)
    }

    fn kinds(&self) -> impl Iterator<Item = Kind> {
        match self {
            Self::Scenario(script) => script.kinds().collect::<Vec<_>>().into_iter(),
            Self::Generated(kinds) => kinds.clone().into_iter(),
        }
    }

    fn seed(&self) -> Option<u64> {
        match self {
            Self::Scenario(script) => script.seed,
            Self::Generated(_) => None,
        }
    }

    fn plan(&self, seed: u64, options: &Options, program: Option<&Program>) -> Plan {
        let stop_after = program.and_then(|it| it.service.stop_after);
        let length = stop_after.unwrap_or(program.map_or(SERVE_SAFETY, |it| it.timeout));
        let (faults, safety) = match self {
            Self::Scenario(script) => (script.faults(seed), script.safety(seed)),
            Self::Generated(kinds) => {
                let horizon = options
                    .faults_for
                    .unwrap_or(length.saturating_sub(RECOVERY_TIME));
                (plan::generate(seed, kinds, horizon), None)
            }
        };
        let safety = options.faults_for.or(safety);
        Plan {
            seed,
            faults,
            safety: safety.unwrap_or(length),
            awaits_readiness: program.is_some_and(|it| it.service.ready.is_some()),
            expiry_wait_max: EXPIRY_WAIT.max(safety.or(stop_after).unwrap_or_default() / 4),
            lease_ttl_max: options.max_lease_ttl,
        }
    }
}

fn setup(options: &Options, planner: &Planner) -> Result<Setup, String> {
    let current = std::env::current_exe().map_err(|error| error.to_string())?;
    let server = options.binary.clone();
    let server = server.unwrap_or_else(|| current.with_file_name("quorate"));
    let restore_tool = match server.ends_with("etcd") {
        true => server.with_file_name("etcdutl"),
        false => current.with_file_name("quorateutl"),
    };
    require_binary(&server)?;
    if planner.kinds().any(|kind| kind == Kind::Restore) {
        require_binary(&restore_tool)?;
    }
    let is_interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        signal_hook::flag::register(signal, is_interrupted.clone()).map_err(|it| it.to_string())?;
    }
    // Each client connection takes two file descriptors.
    let mut files = getrlimit(Resource::Nofile);
    files.current = files
        .current
        .max(files.maximum.map(|it| it.min(OPEN_FILES)));
    let _ = setrlimit(Resource::Nofile, files);
    let reaper = Reaper::start();
    Ok(Setup {
        reaper: reaper.map_err(|error| format!("cannot create a temporary directory: {error}"))?,
        server: std::path::absolute(server).map_err(|error| error.to_string())?,
        restore_tool,
        has_auth: options.auth,
        has_tls: options.tls || options.client_cert,
        has_client_cert: options.client_cert,
        first_port: options.port,
        policy: Policy {
            deny: options.deny.clone(),
            allow: options.allow.clone(),
        },
        is_interrupted,
    })
}

/// Prints to stdout. Returns `false` if it is closed, as after `| head`.
fn print(text: &str) -> bool {
    writeln!(std::io::stdout(), "{text}").is_ok()
}
