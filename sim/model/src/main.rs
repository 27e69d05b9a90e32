//! Model checking of Quorate's changes to Raft, which `docs/internals/raft.md` describes.
//!
//! `spec` is the specification, `search` checks it, and `replay` compares it with the core.

#[cfg(feature = "replay")]
mod replay;
mod search;
mod spec;

use std::process::ExitCode;

const USAGE: &str = "\
Usage: cargo model COMMAND

  search [BOUND=N]...  Check every state within the given bounds, or run the standard searches
  counterexamples      Remove each safeguard from the model, and print a path that then fails
  replay [PATHS]       Compare real nodes with the model, with and without each safeguard

The bounds default to 0, and can be at most:
  slow-disks=3 etcd-members=1 writes=2 reads=1 campaigns=3 crashes=3 checkpoints=3 lost-disks=1";

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    let Err(error) = run(&arguments) else {
        return ExitCode::SUCCESS;
    };
    eprintln!("{error}");
    ExitCode::FAILURE
}

fn run(arguments: &[&str]) -> Result<(), String> {
    match arguments {
        ["search"] => {
            for (bounds, situation) in search::SEARCHES {
                search::exhaust(bounds, Some(situation))?;
            }
        }
        ["search", bounds @ ..] => search::exhaust(&bounds.join(" "), None)?,
        ["counterexamples"] => {
            for row @ (safeguard, invariant, _) in search::SAFEGUARDS {
                let actions = search::counterexample(row)?.into_actions();
                let (name, steps, path) =
                    (invariant.name, actions.len(), search::describe(&actions));
                println!("without {safeguard:?}: {name} after {steps} steps{path}");
            }
        }
        #[cfg(feature = "replay")]
        ["replay"] => replay::run(replay::RANDOM_PATHS)?,
        #[cfg(feature = "replay")]
        ["replay", paths] => replay::run(paths.parse().map_err(|_| USAGE)?)?,
        _ => return Err(USAGE.to_owned()),
    }
    Ok(())
}
