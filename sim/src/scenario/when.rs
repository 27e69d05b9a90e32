//! Parses and formats conditions on cluster state, which scenarios use to start and end faults.
//!
//! In the grammar below, `ID` is the ID of a fault, and `ID.target` is the member that the fault
//! hit. For example, `leader.last > cut.target.last + 20` holds once the leader's last log index is
//! more than 20 ahead of that of the member hit by the fault `cut`.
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

use super::source::{Parsed, ScenarioError, Source};
use super::table::{Table, Value};
use crate::case::plan::{Comparison, Field, Predicate, Relation, Subject, Term};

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
    /// The highest member number: that of the smallest cluster that the scenario allows, or of the
    /// members that an earlier fault may add.
    pub(super) members: u64,
    /// IDs of the faults defined so far, in file order.
    pub(super) faults: &'a [String],
}

impl Names<'_> {
    /// Reads a list of members that is not empty, and returns their numbers.
    pub(super) fn read_members(&self, value: Value<'_>) -> Parsed<Vec<u64>> {
        let expected = format!(
            "members from \"m1\" to \"m{}\", each listed once",
            self.members
        );
        let mut numbers = Vec::new();
        for item in value.array(&expected)? {
            let number = self.member(item.text(&expected)?);
            let number = number.filter(|it| !numbers.contains(it));
            numbers.push(number.ok_or_else(|| item.unexpected(&expected))?);
        }
        match numbers.is_empty() {
            true => Err(value.error("the list is empty: name at least one member")),
            false => Ok(numbers),
        }
    }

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
        let faults = self.faults.iter();
        let faults = faults.flat_map(|id| [id.clone(), format!("{id}.target")]);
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
    let found = fields.find(|(_, it)| *it == field);
    let (field_name, _) = found.expect("every field has a name");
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
pub(super) fn read(value: Value<'_>, names: &Names<'_>) -> Parsed<Predicate> {
    let text = value.text("a condition such as \"leader.last > 20\"")?;
    let tokens = tokenize(text);
    let mut rest = &tokens[..];
    let parser = Parser { value, names, text };
    let mut comparisons = Vec::new();
    loop {
        let (comparison, remaining) = parser.comparison(rest)?;
        comparisons.push(comparison);
        rest = match remaining {
            [] => break,
            [("and", _), remaining @ ..] => remaining,
            [(token, span), ..] => {
                let expected = "`and` or the end of the condition";
                return Err(parser.unexpected(token, span, expected));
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

const A_RELATION: &str = "one of <, <=, ==, !=, >=, >";
const A_TERM: &str = "a number or a variable such as `leader.last`";

/// A recursive descent parser. Each rule returns its result and the remaining tokens.
struct Parser<'a> {
    value: Value<'a>,
    names: &'a Names<'a>,
    text: &'a str,
}

impl Parser<'_> {
    fn comparison<'t>(&self, tokens: &'t Tokens<'t>) -> Parsed<(Comparison, &'t Tokens<'t>)> {
        let (left, rest) = self.term(tokens)?;
        let (relation, (right, rest)) = match rest {
            [] | [("and", _), ..] if left.shown.is_some() => {
                (Relation::NotEqual, (Term::constant(0), rest))
            }
            [(token, span), rest @ ..] => match RELATIONS.iter().find(|(name, _)| name == token) {
                Some((_, relation)) => (*relation, self.term(rest)?),
                None => return Err(self.unexpected(token, span, A_RELATION)),
            },
            [] => return Err(self.missing(A_RELATION)),
        };
        let comparison = Comparison {
            left,
            relation,
            right,
        };
        Ok((comparison, rest))
    }

    fn unexpected(&self, token: &str, span: &Range<usize>, expected: &str) -> ScenarioError {
        let message = format!("found `{token}`, expected {expected}");
        self.value.error_within(span.clone(), message)
    }

    fn missing(&self, expected: &str) -> ScenarioError {
        let end = self.text.len().saturating_sub(1)..self.text.len();
        let message = format!("found the end of the condition, expected {expected}");
        self.value.error_within(end, message)
    }

    fn term<'t>(&self, tokens: &'t Tokens<'t>) -> Parsed<(Term, &'t Tokens<'t>)> {
        let [(token, span), rest @ ..] = tokens else {
            return Err(self.missing(A_TERM));
        };
        if let Ok(number) = token.parse() {
            return Ok((Term::constant(number), rest));
        }
        let variable = self.variable(token, span)?;
        let [(sign @ ("+" | "-"), _), rest @ ..] = rest else {
            return Ok((Term::variable(variable, 0), rest));
        };
        let [(token, span), rest @ ..] = rest else {
            return Err(self.missing("a number"));
        };
        let Ok(number) = token.parse::<i32>().map(i64::from) else {
            return Err(self.unexpected(token, span, "a number"));
        };
        let plus = if *sign == "+" { number } else { -number };
        Ok((Term::variable(variable, plus), rest))
    }

    fn variable(&self, token: &str, span: &Range<usize>) -> Parsed<(Subject, Field)> {
        let Self { value, names, .. } = self;
        let Some((subject_name, field_name)) = token.rsplit_once('.') else {
            return Err(self.unexpected(token, span, A_TERM));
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
            let (known, end) = (names.subjects(), span.start + subject_name.len());
            let expected =
                format!("one of {known} (a fault must be defined before it is referenced)");
            return Err(self.unexpected(subject_name, &(span.start..end), &expected));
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
}

/// Parses a standalone condition, such as one typed into the debugger, for a cluster of `members`
/// members. Returns a human-readable message on error.
pub fn condition(text: &str, members: u64) -> Result<Predicate, String> {
    // Wrap the text in a TOML string, so that the scenario parser can read it. A quote or newline
    // would end that string. Valid conditions contain neither, so replace them with a backtick,
    // which the parser rejects.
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
