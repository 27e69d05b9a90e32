//! The `--check` flag, which fails a benchmark if its results contradict a claim of the README.
//!
//! A claim is a count, or a comparison with etcd in the same run. It must never be an absolute
//! time, which would depend on the speed of the machine.

/// The verdict on one claim.
#[derive(Debug)]
pub(super) struct Claim {
    /// States the claim, followed by the measured figures.
    pub(super) text: String,
    pub(super) holds: bool,
}

/// Prints each verdict, and returns whether all claims hold. Returns an error if there are none, so
/// that a check cannot pass by checking nothing.
pub(super) fn print_verdicts(claims: &[Claim]) -> Result<bool, String> {
    if claims.is_empty() {
        return Err("--check has no claim about the selected cases; see --help".into());
    }
    for claim in claims {
        match claim.holds {
            true => println!("PASSED: {}", claim.text),
            false => println!("FAILED: {}", claim.text),
        }
    }
    Ok(claims.iter().all(|claim| claim.holds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_passes_only_if_there_are_claims_and_all_hold() {
        let claim = |holds| Claim {
            text: String::new(),
            holds,
        };
        assert_eq!(print_verdicts(&[claim(true)]), Ok(true));
        assert_eq!(print_verdicts(&[claim(true), claim(false)]), Ok(false));
        assert!(print_verdicts(&[]).is_err());
    }
}
