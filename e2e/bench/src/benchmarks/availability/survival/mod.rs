//! The survival matrix: checks that whatever a client holds through a fault on etcd, it also holds
//! on Quorate.
//!
//! A round runs each fault on both servers, in plaintext, with a password and with mutual TLS. Each
//! run serves every variant of `e2e/bench/go-client` at once. Later rounds repeat only the cases in
//! which Quorate did worse, until [`matrix`] can tell a regression from chance.

mod matrix;
mod report;
mod trial;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_sim_real::network::Host;
use quorate_testkit::CertificateAuthority;

use self::matrix::{Case, Matrix, Outcome, Server, Verdict};
use self::trial::Attempt;
use super::cluster::Setup;
use super::preset::{Preset, Timing};
use super::{Options, run_cases};
use crate::benchmarks::output::{write_interim_report, write_report};

/// The delay between the jobs' first runs, so that their setups do not all need the CPU at once.
const JOB_STAGGER: Duration = Duration::from_secs(1);
/// With this limit, a cell that is a coin toss on both servers fails fewer than 1 in 250 checks.
const ROUNDS_MAX: usize = 8;
const ATTEMPTS_MAX: usize = 3;

pub(super) fn run(
    options: &Options,
    faults: &[Preset],
    jobs: &[Vec<Host>],
) -> Result<bool, String> {
    let cases = faults
        .iter()
        .flat_map(|&it| cases(it, options.with_password, options.with_mutual_tls));
    let mut cases: BTreeSet<_> = cases.collect();
    let mut matrix = Matrix::new(options.rounds.unwrap_or(ROUNDS_MAX));
    let mut errors = BTreeMap::new();
    while !cases.is_empty() {
        errors.extend(run_round(options, &cases, jobs, &mut matrix)?);
        cases = matrix.undecided();
        cases.retain(|it| !errors.contains_key(it));
        if !cases.is_empty() {
            let notice = format!("Incomplete: {} cases are undecided.", cases.len());
            write_interim_report(&options.output, "survival", &notice, &matrix.rows())?;
        }
    }
    let rows = matrix.rows();
    write_report(&options.output, "survival", &rows)?;
    if !errors.is_empty() {
        let errors: Vec<_> = errors.into_values().collect();
        return Err(format!("the matrix is incomplete:\n{}", errors.join("\n")));
    }
    Ok(rows.iter().all(|it| it.verdict != Verdict::Worse))
}

/// Returns the fault's default cases that match the flags, or else the case that they describe.
fn cases(fault: Preset, password: Option<bool>, mutual_tls: Option<bool>) -> Vec<Case> {
    let case = |password, mutual_tls| Case {
        fault,
        password,
        mutual_tls,
    };
    let mut cases = vec![case(false, true)];
    // To save time, the other faults run only with mutual TLS, where the clients have all items.
    if fault.timing() == Timing::Sustained && fault.bulk_workload().is_none() {
        cases.extend([case(false, false), case(true, false)]);
    }
    cases.retain(|case| password.is_none_or(|it| it == case.password));
    cases.retain(|case| mutual_tls.is_none_or(|it| it == case.mutual_tls));
    if cases.is_empty() {
        cases.push(case(password.unwrap_or(false), mutual_tls.unwrap_or(false)));
    }
    cases
}

/// Runs each case on both servers. Returns the errors of the runs that did not finish.
fn run_round(
    options: &Options,
    cases: &BTreeSet<Case>,
    jobs: &[Vec<Host>],
    matrix: &mut Matrix,
) -> Result<Vec<(Case, String)>, String> {
    println!("Cases to run on both servers: {}", cases.len());
    // The last faults take longest, so they start first.
    let runs = cases.iter().rev();
    let runs = runs.flat_map(|&case| [(case, Server::Quorate), (case, Server::Etcd)]);
    let mut results = run_cases(jobs, runs.enumerate(), |(number, (case, server)), hosts| {
        if number < jobs.len() {
            std::thread::sleep(JOB_STAGGER * number as u32);
        }
        let result = run_case(options, case, server, hosts);
        let result = result.map_err(|error| format!("{case}, {server}: {error}"));
        match &result {
            Ok(outcomes) => println!("{case}, {server}: {}", report::losses(outcomes)),
            Err(error) => println!("{error}"),
        }
        Ok((case, server, result))
    })?;
    results.sort_by_key(|&(case, server, _)| (case, server));
    for [(case, _, quorate), (_, _, etcd)] in results.as_chunks().0 {
        if let (Ok(quorate), Ok(etcd)) = (quorate, etcd) {
            matrix.add_round(*case, quorate, etcd);
        }
    }
    let errors = results
        .into_iter()
        .filter_map(|(case, _, result)| Some((case, result.err()?)));
    Ok(errors.collect())
}

fn run_case(
    options: &Options,
    case: Case,
    server: Server,
    hosts: &[Host],
) -> Result<Vec<Outcome>, String> {
    let ca = case.mutual_tls.then(CertificateAuthority::new);
    let setup = Setup {
        options,
        binary: match server {
            Server::Quorate => &options.ours,
            Server::Etcd => options.etcd.as_ref().expect("--survival requires --etcd"),
        },
        hosts,
        fault: case.fault,
        has_auth: case.password,
        client_ca: ca.as_ref(),
        flags: &[],
    };
    for _ in 0..ATTEMPTS_MAX {
        match setup.run(async |cluster, config| trial::run(&setup, cluster, config).await)? {
            Attempt::Finished(outcomes) => return Ok(outcomes),
            Attempt::Disturbed(error) => println!("{case}, {server}: {}", error.trim_end()),
        }
    }
    Err(format!(
        "the clients failed {ATTEMPTS_MAX} times without a fault; if the machine is overloaded, \
         lower --jobs"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_narrow_the_cases_but_never_skip_a_fault() {
        let select = |fault, password, mutual_tls| -> Vec<_> {
            let cases = cases(fault, password, mutual_tls);
            cases
                .iter()
                .map(|it| (it.password, it.mutual_tls))
                .collect()
        };
        let (sustained, brief) = (Preset::LeaderKilled, Preset::FollowerOutage4s);
        assert_eq!(select(sustained, None, None).len(), 3);
        assert_eq!(select(sustained, Some(true), None), [(true, false)]);
        assert_eq!(select(sustained, None, Some(true)), [(false, true)]);
        assert_eq!(select(brief, None, None), [(false, true)]);
        assert_eq!(select(brief, Some(true), None), [(true, false)]);
    }
}
