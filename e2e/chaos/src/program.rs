//! The phases of the program under test: startup, faults with a workload, recovery, and a check.

use std::ffi::{OsStr, OsString};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::cli::Service;
use crate::command::{Exit, Output, Process};
use crate::injector::Injector;
use crate::reaper::Reaper;
use crate::trace::Trace;

/// The time without faults that a running service gets before its check.
pub(crate) const RECOVERY_TIME: Duration = Duration::from_secs(3);
/// The delay before the next readiness probe, and before a restart.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The environment variables through which a client finds the cluster.
pub(crate) type Variables = Vec<(&'static str, String)>;

#[derive(Clone, Debug)]
pub(crate) struct Program {
    /// The program's name and arguments.
    pub(crate) words: Vec<OsString>,
    pub(crate) service: Service,
    /// The time limit of each phase.
    pub(crate) timeout: Duration,
    pub(crate) shows_output: bool,
}

/// The cluster of one run, as the commands see it.
pub(crate) struct Environment {
    pub(crate) reaper: Arc<Reaper>,
    pub(crate) injector: Arc<Injector>,
    pub(crate) variables: Variables,
    /// The variables of the auxiliary commands, whose traffic is not recorded or judged.
    pub(crate) direct_variables: Variables,
}

pub(crate) struct Ended {
    pub(crate) exit: Exit,
    pub(crate) output: String,
    pub(crate) restarts: usize,
    /// The trace from before the program was asked to stop.
    pub(crate) trace: Trace,
}

/// The output of the auxiliary commands.
struct Outputs {
    ready: Output,
    workload: Output,
    check: Output,
}

impl Program {
    pub(crate) async fn run(&self, environment: &Environment) -> Result<Ended, String> {
        let Environment {
            reaper,
            injector,
            variables,
            ..
        } = environment;
        let [output, ready, workload, check] = [(); 4].map(|()| Output::new(self.shows_output));
        let outputs = Outputs {
            ready,
            workload,
            check,
        };
        let spawn = || Process::spawn(reaper, &self.words, variables, &output);
        let (mut process, mut restarts) = (spawn()?, 0);
        let supervise = async {
            loop {
                match process.wait().await {
                    Exit::Status(code) if self.service.restart_on.contains(&code) => {}
                    exit => return Ok::<_, String>(exit),
                }
                sleep(RETRY_DELAY).await;
                (process, restarts) = (spawn()?, restarts + 1);
            }
        };
        let mut exit = tokio::select! {
            exit = supervise => exit?,
            exit = self.drive(environment, &outputs) => exit?,
        };
        let trace = injector.state.snapshot();
        injector.stop();
        if exit == Exit::Status(0)
            && injector.is_ready()
            && !self
                .check(environment, Duration::ZERO, &outputs.check)
                .await?
        {
            exit = Exit::CheckFailed;
        }
        process.stop().await;
        let mut sections = vec![
            ("command", output),
            ("--workload", outputs.workload),
            ("--check", outputs.check),
        ];
        if !injector.is_ready() {
            sections.push(("--ready", outputs.ready));
        }
        // Reports quote the last lines, so the command that failed comes last.
        if matches!(exit, Exit::Status(1..) | Exit::Signal(_)) {
            sections.rotate_left(1);
        }
        Ok(Ended {
            exit,
            output: join(&sections),
            restarts,
            trace,
        })
    }

    /// Goes through the phases while the program runs, and returns when it should be stopped.
    async fn drive(&self, environment: &Environment, outputs: &Outputs) -> Result<Exit, String> {
        if let Some(probe) = &self.service.ready {
            let polling = async {
                while !environment
                    .shell(probe, &outputs.ready)?
                    .wait()
                    .await
                    .is_success()
                {
                    sleep(RETRY_DELAY).await;
                }
                Ok::<_, String>(())
            };
            let Ok(polled) = timeout(self.timeout, polling).await else {
                return Ok(Exit::TimedOut);
            };
            polled?;
            environment.injector.set_ready();
        }
        let exit = self.work(environment, &outputs.workload).await?;
        if exit.is_success()
            && !self
                .check(environment, RECOVERY_TIME, &outputs.check)
                .await?
        {
            return Ok(Exit::CheckFailed);
        }
        Ok(exit)
    }

    /// Runs the workload, if there is one, and returns when the faults should end.
    async fn work(&self, environment: &Environment, output: &Output) -> Result<Exit, String> {
        let Service {
            workload,
            stop_after,
            ..
        } = &self.service;
        let workload = workload.as_ref().map(|it| environment.shell(it, output));
        let mut workload = workload.transpose()?;
        let finished = async {
            let Some(workload) = &mut workload else {
                return pending().await;
            };
            match workload.wait().await.is_success() {
                true if stop_after.is_some() => pending().await,
                true => Exit::Stopped,
                false => Exit::WorkloadFailed,
            }
        };
        let exit = timeout(stop_after.unwrap_or(self.timeout), finished).await;
        if let Some(workload) = workload {
            workload.stop().await;
        }
        Ok(exit.unwrap_or(stop_after.map_or(Exit::TimedOut, |_| Exit::Stopped)))
    }

    /// If there is a check, ends the faults, waits for `delay`, and returns whether it passes.
    async fn check(
        &self,
        environment: &Environment,
        delay: Duration,
        output: &Output,
    ) -> Result<bool, String> {
        let Some(check) = &self.service.check else {
            return Ok(true);
        };
        environment.injector.heal().await;
        environment.injector.cluster.leader().await?;
        sleep(delay).await;
        let mut process = environment.shell(check, output)?;
        Ok(timeout(self.timeout, process.wait())
            .await
            .is_ok_and(Exit::is_success))
    }
}

impl Environment {
    fn shell(&self, script: &OsStr, output: &Output) -> Result<Process, String> {
        let words = ["sh".into(), "-c".into(), script.to_owned()];
        Process::spawn(&self.reaper, &words, &self.direct_variables, output)
    }
}

/// Concatenates the outputs, with headings if several commands printed something.
fn join(sections: &[(&str, Output)]) -> String {
    let texts = sections.iter().map(|(name, output)| (name, output.text()));
    let texts: Vec<_> = texts.filter(|(_, text)| !text.is_empty()).collect();
    if let [(_, text)] = &texts[..] {
        return text.clone();
    }
    let parts = texts
        .iter()
        .map(|(name, text)| format!("==> {name} <==\n{text}"));
    parts.collect::<Vec<_>>().join("\n")
}
