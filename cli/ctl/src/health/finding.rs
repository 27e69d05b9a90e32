//! The two results of a check that did not pass: it found a problem, or it could not be made.

use serde::Serialize;

/// A problem and its suggested remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Finding {
    pub(crate) problem: String,
    pub(crate) remedy: String,
    /// Whether client requests are failing, or would fail if one more member stopped.
    pub(crate) is_critical: bool,
    /// Whether the size of the keys is a cause, so that the largest prefix is worth a scan.
    pub(crate) is_about_space: bool,
    /// Whether harm is neither present nor certain, so that this fails no check.
    pub(crate) is_warning: bool,
    /// Replaces a `remedy` that needs a quorum while the cluster has none.
    #[serde(skip)]
    offline_remedy: Option<&'static str>,
}

/// Checks that were not made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Unchecked {
    pub(crate) check: &'static str,
    pub(crate) reason: String,
}

pub(crate) fn finding(problem: impl Into<String>, remedy: impl Into<String>) -> Finding {
    Finding {
        problem: problem.into(),
        remedy: remedy.into(),
        is_critical: false,
        is_about_space: false,
        is_warning: false,
        offline_remedy: None,
    }
}

pub(crate) fn unchecked(check: &'static str, reason: impl Into<String>) -> Unchecked {
    let reason = reason.into();
    Unchecked { check, reason }
}

impl Finding {
    pub(crate) fn about_space(self, is_about_space: bool) -> Self {
        Self {
            is_about_space,
            ..self
        }
    }

    pub(crate) fn critical(self) -> Self {
        Self {
            is_critical: true,
            ..self
        }
    }

    pub(crate) fn warning(self) -> Self {
        self.warning_if(true)
    }

    pub(crate) fn warning_if(self, is_warning: bool) -> Self {
        Self { is_warning, ..self }
    }

    /// Marks the remedy as one that needs a quorum, and gives the one to use without.
    pub(crate) fn or_without_quorum(self, remedy: &'static str) -> Self {
        Self {
            offline_remedy: Some(remedy),
            ..self
        }
    }

    pub(crate) fn needs_quorum(self) -> Self {
        self.or_without_quorum("restore the quorum first, then run this check again")
    }

    pub(crate) fn assume_no_quorum(&mut self) {
        if let Some(remedy) = self.offline_remedy {
            self.remedy = remedy.to_owned();
        }
    }
}

/// Returns a value that differs from `own`, unless a strict majority of `all` equals `own`. Both
/// sides of a tie are therefore reported.
pub(crate) fn outvoted_by<'a, T: PartialEq + ?Sized>(
    own: &T,
    all: impl Iterator<Item = &'a T>,
) -> Option<&'a T> {
    let (equal, others): (Vec<_>, Vec<_>) = all.partition(|it| *it == own);
    others
        .first()
        .copied()
        .filter(|_| others.len() >= equal.len())
}
