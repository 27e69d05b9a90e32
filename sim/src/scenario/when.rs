//! Parses and formats conditions on cluster state, such as `leader.last > cut.target.last + 20`.
//!
//! ```text
//!   condition  = comparison { "and" comparison }
//!   comparison = term relation term | subject "." field       (a field alone means "!= 0")
//!   term       = number | subject "." field [ ("+" | "-") number ]
//!   subject    = "cluster" | "leader" | "m1" | "m2" .. | ID | ID ".target"
//!   relation   = "<" | "<=" | "==" | "!=" | ">=" | ">"
//! ```

use std::ops::Range;

use toml::de::DeTable;

use super::source::{ScenarioError, Source};
use super::table::{Table, Value};
use crate::plan::{Comparison, Field, Predicate, Relation, Subject, Term};

const FIELDS: &[(&str, Field)] = &[
    ("term", Field::Term),
    ("committed", Field::Committed),
    ("applied", Field::Applied),
    ("last", Field::Last),
    ("durable", Field::Durable),
    ("revision", Field::Revision),
    ("compacted", Field::Compacted),
    ("leads", Field::Leads),
    ("runs", Field::Runs),
    ("checkpoints", Field::Checkpoints),
    ("snapshots", Field::Snapshots),
];
const CLUSTER_FIELDS: &[(&str, Field)] = &[
    ("committed", Field::Committed),
    ("revision", Field::Revision),
    ("compacted", Field::Compacted),
    ("leads", Field::Leads),
    ("voters", Field::Voters),
];
const FAULT_FIELDS: &[(&str, Field)] = &[("begun", Field::Begun), ("over", Field::Over)];
const RELATIONS: &[(&str, Relation)] = &[
    ("<", Relation::Less),
    ("<=", Relation::AtMost),
    ("==", Relation::Equal),
    ("!=", Relation::NotEqual),
    (">=", Relation::AtLeast),
    (">", Relation::More),
];

/// The members and faults that a condition may refer to.
pub(super) struct Names<'a> {
    /// Number of members that exist in every run of the scenario.
    pub(super) members: u64,
    /// IDs of the faults defined so far, in file order.
    pub(super) faults: &'a [String],
}

impl Names<'_> {
    /// Parses a member name such as `m2` into its one-based number, if that member exists.
    pub(super) fn member(&self, name: &str) -> Option<u64> {
        let number = name.strip_prefix('m')?.parse::<u64>().ok()?;
        (1..=self.members).contains(&number).then_some(number)
    }

    /// Returns the index of the fault with this ID.
    pub(super) fn fault(&self, id: &str) -> Option<usize> {
        self.faults.iter().position(|known| known == id)
    }

    fn subjects(&self) -> String {
        let members = (1..=self.members).map(|number| format!("m{number}"));
        let faults = self
            .faults
            .iter()
            .flat_map(|id| [id.clone(), format!("{id}.target")]);
        let fixed = ["cluster".to_owned(), "leader".to_owned()];
        let all: Vec<_> = fixed.into_iter().chain(members).chain(faults).collect();
        all.join(", ")
    }
}

/// Formats a condition in scenario syntax. `ids` maps fault indexes to fault IDs.
pub(super) fn write(predicate: &Predicate, ids: &[String]) -> String {
    let comparisons = predicate.comparisons.iter().map(|comparison| {
        let (left, right) = (term(comparison.left, ids), term(comparison.right, ids));
        let relation = RELATIONS.iter().find(|(_, it)| *it == comparison.relation);
        let (relation, _) = relation.expect("RELATIONS lists every relation");
        format!("{left} {relation} {right}")
    });
    comparisons.collect::<Vec<_>>().join(" and ")
}

fn term(term: Term, ids: &[String]) -> String {
    let Some((subject, field)) = term.shown else {
        return term.plus.to_string();
    };
    let mut fields = FIELDS.iter().chain(CLUSTER_FIELDS).chain(FAULT_FIELDS);
    let (field_name, _) = fields
        .find(|(_, it)| *it == field)
        .expect("every field has a name");
    let subject_name = match subject {
        Subject::Cluster => "cluster".to_owned(),
        Subject::Leader => "leader".to_owned(),
        Subject::Member(number) => format!("m{number}"),
        Subject::TargetOf(fault) if matches!(field, Field::Begun | Field::Over) => {
            ids[fault].clone()
        }
        Subject::TargetOf(fault) => format!("{}.target", ids[fault]),
    };
    match term.plus {
        0 => format!("{subject_name}.{field_name}"),
        plus if plus < 0 => format!("{subject_name}.{field_name} - {}", -plus),
        plus => format!("{subject_name}.{field_name} + {plus}"),
    }
}

/// Parses a condition. Fault references become indexes into `names.faults`.
pub(super) fn read(value: Value<'_>, names: &Names<'_>) -> Result<Predicate, ScenarioError> {
    let text = value.text("a condition such as \"leader.last > 20\"")?;
    let tokens = tokenize(text);
    let mut rest = &tokens[..];
    let mut comparisons = Vec::new();
    loop {
        let (comparison, remaining) = read_comparison(value, names, text, rest)?;
        comparisons.push(comparison);
        rest = match remaining {
            [] => break,
            [("and", _), remaining @ ..] => remaining,
            [(token, span), ..] => {
                return Err(value.error_within(
                    span.clone(),
                    format!("found `{token}`, expected `and` or the end of the condition"),
                ));
            }
        };
    }
    Ok(Predicate {
        text: text.to_owned(),
        comparisons,
    })
}

fn tokenize(text: &str) -> Vec<(&str, Range<usize>)> {
    let span = |token: &str| {
        let start = token.as_ptr() as usize - text.as_ptr() as usize;
        start..start + token.len()
    };
    text.split_whitespace()
        .map(|token| (token, span(token)))
        .collect()
}

type Tokens<'t> = [(&'t str, Range<usize>)];

fn read_comparison<'w, 't>(
    value: Value<'_>,
    names: &Names<'_>,
    text: &str,
    tokens: &'w Tokens<'t>,
) -> Result<(Comparison, &'w Tokens<'t>), ScenarioError> {
    let (left, rest) = read_term(value, names, text, tokens)?;
    match rest {
        [] | [("and", _), ..] if left.shown.is_some() => {
            let comparison = Comparison {
                left,
                relation: Relation::NotEqual,
                right: Term {
                    shown: None,
                    plus: 0,
                },
            };
            Ok((comparison, rest))
        }
        [(token, span), rest @ ..] => {
            let known = RELATIONS.iter().find(|(name, _)| name == token);
            let Some((_, relation)) = known else {
                let message = format!("found `{token}`, expected one of <, <=, ==, !=, >=, >");
                return Err(value.error_within(span.clone(), message));
            };
            let (right, rest) = read_term(value, names, text, rest)?;
            let relation = *relation;
            let comparison = Comparison {
                left,
                relation,
                right,
            };
            Ok((comparison, rest))
        }
        [] => Err(missing(value, text, "one of <, <=, ==, !=, >=, >")),
    }
}

fn missing(value: Value<'_>, text: &str, expected: &str) -> ScenarioError {
    let end = text.len().saturating_sub(1)..text.len();
    value.error_within(
        end,
        format!("found the end of the condition, expected {expected}"),
    )
}

fn read_term<'w, 't>(
    value: Value<'_>,
    names: &Names<'_>,
    text: &str,
    tokens: &'w Tokens<'t>,
) -> Result<(Term, &'w Tokens<'t>), ScenarioError> {
    let [(token, span), rest @ ..] = tokens else {
        let expected = "a number or a variable such as `leader.last`";
        return Err(missing(value, text, expected));
    };
    if let Ok(number) = token.parse::<i64>() {
        let term = Term {
            shown: None,
            plus: number,
        };
        return Ok((term, rest));
    }
    let variable = Some(read_variable(value, names, token, span)?);
    match rest {
        [(sign @ ("+" | "-"), _), rest @ ..] => {
            let [(token, span), rest @ ..] = rest else {
                return Err(missing(value, text, "a number"));
            };
            let Ok(number) = token.parse::<i32>() else {
                let message = format!("found `{token}`, expected a number");
                return Err(value.error_within(span.clone(), message));
            };
            let number = i64::from(number);
            let plus = if *sign == "+" { number } else { -number };
            Ok((
                Term {
                    shown: variable,
                    plus,
                },
                rest,
            ))
        }
        _ => Ok((
            Term {
                shown: variable,
                plus: 0,
            },
            rest,
        )),
    }
}

fn read_variable(
    value: Value<'_>,
    names: &Names<'_>,
    token: &str,
    span: &Range<usize>,
) -> Result<(Subject, Field), ScenarioError> {
    let Some((subject_name, field_name)) = token.rsplit_once('.') else {
        let message =
            format!("found `{token}`, expected a number or a variable such as `leader.last`");
        return Err(value.error_within(span.clone(), message));
    };
    let member = names.member(subject_name).map(Subject::Member);
    let fault = |id: &str| names.fault(id).map(Subject::TargetOf);
    let (subject, fields) = match subject_name {
        "cluster" => (Some(Subject::Cluster), CLUSTER_FIELDS),
        "leader" => (Some(Subject::Leader), FIELDS),
        _ if member.is_some() => (member, FIELDS),
        _ => match subject_name.strip_suffix(".target") {
            Some(id) => (fault(id), FIELDS),
            None => (fault(subject_name), FAULT_FIELDS),
        },
    };
    let Some(subject) = subject else {
        let message = format!(
            "found `{subject_name}`, expected one of {} (a fault must be defined before it is referenced)",
            names.subjects()
        );
        return Err(value.error_within(span.start..span.start + subject_name.len(), message));
    };
    let field = fields.iter().find(|(name, _)| *name == field_name);
    let Some((_, field)) = field else {
        let known: Vec<_> = fields.iter().map(|(name, _)| *name).collect();
        let message = format!(
            "`{subject_name}` has no field `{field_name}`: expected one of {}",
            known.join(", ")
        );
        return Err(value.error_within(span.start + subject_name.len() + 1..span.end, message));
    };
    Ok((subject, *field))
}

/// Parses a standalone condition, such as one typed into the debugger, for a cluster of `members`
/// members. Returns a human-readable message on error.
pub fn condition(text: &str, members: u64) -> Result<Predicate, String> {
    // Quotes and newlines would end the TOML string. Valid conditions contain neither, so replace
    // them with a character that the parser rejects.
    let line = format!("when = '{}'", text.replace(['\'', '\n'], "`"));
    let source = Source {
        file: "the condition",
        text: &line,
    };
    let document = DeTable::parse(&line).map_err(|error| error.message().to_owned())?;
    let mut table = Table::new(&source, "the condition", 0..line.len(), document.get_ref());
    let names = Names {
        members,
        faults: &[],
    };
    let value = table.require("when", "a condition");
    let read = value.and_then(|value| read(value, &names));
    read.map_err(|error| error.message)
}
