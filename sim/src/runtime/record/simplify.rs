//! Makes failure messages easier to read, by simplifying the `Debug` output that they contain.

use super::Record;

/// Suffixes of `Debug` fields that have a default value. Such fields are omitted.
const UNSET: &[&str] = &[": None", ": false", ": []", ": b\"\"", ": \"\""];
/// Prefixes of wrapper types, such as newtypes, in `Debug` output. The wrapper is removed, so
/// `Index(5)` is shown as `5`.
const WRAPPERS: &[&str] = &[
    "Some(",
    "Index(",
    "Term(",
    "Revision(",
    "Ticket(",
    "LeaseId(",
    "MemberId(",
];
/// Maximum number of characters shown of a quoted value.
const VALUE_MAX: usize = 40;

impl Record {
    /// Simplifies `Debug` output in `text`: removes unset fields and newtype wrappers, truncates
    /// long strings, and replaces member IDs with names.
    pub fn simplify(&self, text: &str) -> String {
        let mut text = without_unset(text);
        for wrapper in WRAPPERS {
            text = without_wrapper(&text, wrapper);
        }
        text = with_short_values(&text).replace("r#type: ", "");
        for (id, name) in &self.members {
            text = text.replace(&id.0.to_string(), name);
            text = text.replace(&format!("{:x}", id.0), name);
        }
        text
    }
}

fn without_unset(text: &str) -> String {
    let fields = text.split(", ").filter_map(|field| {
        // The last field of a struct is followed by closing brackets. Split them off into `end`, so
        // that they are kept even if the field is dropped.
        let name = field.trim_end_matches([' ', '}', ')', ']']);
        let (name, end) = match UNSET
            .iter()
            .any(|unset| unset.ends_with(']') && field.contains(unset))
        {
            true => field.split_at(field.rfind(']').map_or(field.len(), |end| end + 1)),
            false => field.split_at(name.len()),
        };
        // A clause of a sentence can end in the same way as a field.
        let mut labels = UNSET.iter().filter_map(|unset| name.strip_suffix(unset));
        let is_unset = labels.any(|label| !label.contains([' ', '{']));
        match is_unset {
            true if end.is_empty() => None,
            true => Some(format!("\u{0}{end}")),
            false => Some(field.to_owned()),
        }
    });
    let text = fields.collect::<Vec<_>>().join(", ");
    text.replace(", \u{0}", "").replace('\u{0}', "")
}

fn without_wrapper(text: &str, wrapper: &str) -> String {
    let mut simplified = String::new();
    let mut rest = text;
    while let Some((before, inside)) = rest.split_once(wrapper) {
        simplified.push_str(before);
        let is_word = before.ends_with(|character: char| character.is_alphanumeric());
        let mut depth = 1;
        let end = inside.char_indices().find(|(_, character)| {
            match character {
                '(' => depth += 1,
                ')' => depth -= 1,
                _ => {}
            }
            depth == 0
        });
        match end {
            Some((end, _)) if !is_word => {
                simplified.push_str(&without_wrapper(&inside[..end], wrapper));
                rest = &inside[end + 1..];
            }
            _ => {
                simplified.push_str(wrapper);
                rest = inside;
            }
        }
    }
    simplified + rest
}

/// Removes the `b` prefix from byte strings, and truncates quoted values to `VALUE_MAX` characters.
fn with_short_values(text: &str) -> String {
    let mut simplified = String::new();
    let mut is_value = false;
    for part in text.split_inclusive('"') {
        let (value, quote) = match part.strip_suffix('"') {
            Some(value) => (value, "\""),
            None => (part, ""),
        };
        match value.char_indices().nth(VALUE_MAX) {
            Some((end, _)) if is_value => {
                simplified.push_str(&value[..end]);
                simplified.push('…');
            }
            _ if is_value || quote.is_empty() => simplified.push_str(value),
            _ => simplified.push_str(value.strip_suffix('b').unwrap_or(value)),
        }
        simplified.push_str(quote);
        is_value = !is_value;
    }
    simplified
}

#[cfg(test)]
mod tests {
    use quorate_core::primitives::types::MemberId;

    use super::*;

    #[test]
    fn simplify_removes_unset_fields_and_wrappers() {
        let record = Record {
            members: vec![(MemberId(77001), "m1".to_owned())],
            ..Record::default()
        };
        for (text, simplified) in [
            (
                "MemberId(77001) says Message { r#type: MsgVote, to: 77001, entries: [], reject: false, context: b\"\" }, its disk",
                "m1 says Message { MsgVote, to: m1 }, its disk",
            ),
            (
                "ends at Some(12), (Index(19), Term(2))",
                "ends at 12, (19, 2)",
            ),
            (
                "put: Some(Put { key: b\"kb\", lease: 0, old: None })",
                "put: Put { key: \"kb\", lease: 0 }",
            ),
            ("nothing of that", "nothing of that"),
            ("its leases: [], but not [1]", "its leases: [], but not [1]"),
        ] {
            assert_eq!(record.simplify(text), simplified);
        }
        let long = format!("value: b\"{}\"", "7".repeat(90));
        assert_eq!(
            record.simplify(&long),
            format!("value: \"{}…\"", "7".repeat(40))
        );
    }
}
