//! A heuristic that detects side effects in a Rust expression, using only its source text.
//!
//! Mutation testing makes small deliberate changes (mutants) to the source code. Each mutant has a
//! condition, `Mutant::differs`, that is true when the changed code would behave differently from
//! the original. The simulator evaluates these conditions while it runs the original code. A
//! condition with side effects would alter that run.

/// Syntax and standard library calls that mutate state or return early.
const MUTATING_CODE: &[&str] = &[
    "&mut",
    "?",
    "mem::",
    ".append",
    ".clear",
    ".drain",
    ".entry(",
    ".extend",
    ".insert",
    ".next",
    ".pop",
    ".push",
    ".remove",
    ".replace",
    ".retain",
    ".send",
    ".set",
    ".split_off",
    ".swap",
    ".take(",
    ".try_",
    ".truncate",
    ".write",
    "_mut(",
];

/// Text patterns that match calls to the methods of `quorate-core` that mutate state. Each pattern
/// is the start of such a call.
const MUTATING_CORE_CALLS: &[&str] = &[
    ".add(",
    ".advance",
    ".allocate",
    ".confirm",
    ".decode",
    ".make",
    ".put",
    ".start",
];

/// Returns whether `condition` can be evaluated an extra time without side effects.
pub(crate) fn is_side_effect_free(condition: &str) -> bool {
    let mut mutating = MUTATING_CODE.iter().chain(MUTATING_CORE_CALLS);
    !mutating.any(|it| condition.contains(it)) && !consumes_iterator(condition)
}

/// Returns whether `condition` calls a method such as `any` directly on a variable, as in
/// `items.any(..)`. Such a variable is an iterator, so evaluating the condition an extra time would
/// advance it.
fn consumes_iterator(condition: &str) -> bool {
    const CALLS: &[&str] = &[".all(", ".any(", ".find(", ".find_map(", ".position("];
    let mut matches = CALLS.iter().flat_map(|call| condition.match_indices(call));
    matches.any(|(offset, _)| {
        let before = &condition[..offset];
        let rest = before.trim_end_matches(|it: char| it.is_alphanumeric() || it == '_');
        rest.len() < before.len() && !rest.ends_with('.')
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{WORKSPACE, find};

    #[test]
    fn every_listed_core_call_occurs_in_the_core() {
        let sources = find::sources(WORKSPACE.as_ref()).unwrap();
        for call in MUTATING_CORE_CALLS {
            let is_used = sources.iter().any(|(_, text)| text.contains(call));
            assert!(is_used, "{call} is not in core/src");
        }
    }

    #[test]
    fn conditions_with_side_effects_are_detected() {
        for (condition, expected) in [
            ("rest.any(is_new)", false),
            ("a > 1 && !rest.all(is_new)", false),
            ("self.rest.iter().any(is_new)", true),
            ("self.rest.any(is_new)", true),
            ("rest.pop().is_some()", false),
        ] {
            assert_eq!(is_side_effect_free(condition), expected, "{condition}");
        }
    }
}
