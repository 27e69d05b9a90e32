//! Finds the public items that macros declare, without expanding them.
//!
//! A macro's table mixes the names of items with types and values, and each macro has its own
//! syntax. [`declared_by_call`] therefore lists every macro that declares items. It rejects an
//! unknown macro, so that a new table cannot add public items unnoticed.

use proc_macro2::TokenTree;

use super::{Attributes, braced, exports, is_keyword, items_in, qualify, row_length};
use crate::tokens::{collect, is_ident, is_punct};

/// Returns the public names that `item` declares, or `None` if it is not a macro call.
pub(super) fn declared_by_call(item: &[TokenTree]) -> Option<Vec<String>> {
    let (name, table) = split_call(item)?;
    let names = match name.as_str() {
        "bugs" | "calls" | "conditions" | "notes" | "request_errors" | "symptoms" => {
            row_names(&table, ';')
        }
        "atomics" | "inputs" | "kinds" | "released_fields" => row_names(&table, ','),
        // `section { rows }`
        "actions" => {
            let sections = table.iter().filter_map(braced);
            sections.flat_map(|rows| row_names(&rows, ';')).collect()
        }
        "catalog" | "service_clients" => identifiers(&table),
        "messages" | "responses" => wrapper_types(&table, getters),
        "options" => wrapper_types(&table, |setters| row_names(setters, ';')),
        // `Type(request), method`
        "range_options" => vec![identifiers(&table).join("::")],
        "response_stream" => identifiers(&table)[..1].to_vec(),
        "mirror" => mirrored_struct(&table),
        // The list omits generated code. `proto/tests/wire_numbers.txt` has the protobuf messages.
        "include" | "include_proto" => Vec::new(),
        // These declare only private items, trait implementations or tests.
        "define_allocator_hooks"
        | "from_applied"
        | "methods"
        | "proptest"
        | "rpcs"
        | "sample_values"
        | "settings"
        | "thread_local" => Vec::new(),
        _ => panic!(
            "cannot tell which public items `{name}!` declares. Add that macro to \
             `declared_by_call` in {}",
            file!()
        ),
    };
    Some(label(&name, names))
}

/// Returns the `pub` names in the body of `macro_rules! name`, and the macro if it is exported.
pub(super) fn declared_by_definition(
    name: &str,
    body: &[TokenTree],
    is_exported: bool,
) -> Vec<String> {
    let mut paths = label(name, names_after_pub(body));
    if is_exported {
        paths.push(format!("{name}!"));
    }
    paths
}

fn label(macro_name: &str, names: Vec<String>) -> Vec<String> {
    let names = names.into_iter();
    names.map(|name| format!("{macro_name}! {name}")).collect()
}

/// Splits `path::name! { table }`, with any kind of delimiter, into the name and the table.
fn split_call(item: &[TokenTree]) -> Option<(String, Vec<TokenTree>)> {
    let is_in_path = |it: &TokenTree| matches!(it, TokenTree::Ident(_)) || is_punct(it, ':');
    let path_length = item.iter().position(|it| !is_in_path(it))?;
    match item.split_at(path_length) {
        ([.., name], [bang, TokenTree::Group(table), ..]) if is_punct(bang, '!') => {
            Some((name.to_string(), collect(table.stream())))
        }
        _ => None,
    }
}

/// Returns the name that starts each row. For a row `Name { field: ... }`, adds the fields.
fn row_names(mut table: &[TokenTree], separator: char) -> Vec<String> {
    let mut names = Vec::new();
    while !table.is_empty() {
        Attributes::take(&mut table);
        let row = table.split_off(..row_length(table, separator)).unwrap();
        let name = row[0].to_string();
        if let Some(fields) = row.get(1).and_then(braced) {
            names.extend(qualify(&name, row_names(&fields, ',')));
        }
        names.push(name);
    }
    names
}

/// Reads rows that end in `Type(message) { body }`. `methods` finds the names in a body.
fn wrapper_types(table: &[TokenTree], methods: fn(&[TokenTree]) -> Vec<String>) -> Vec<String> {
    let mut names = Vec::new();
    for [name, _message, body] in table.array_windows() {
        if let Some(body) = braced(body) {
            let name = name.to_string();
            names.extend(qualify(&name, methods(&body)));
            names.push(name);
        }
    }
    names
}

/// Reads rows of the form `getter: kind,` or `getter: kind => take_method,`.
fn getters(fields: &[TokenTree]) -> Vec<String> {
    let mut names = row_names(fields, ',');
    for [equals, greater, take_method] in fields.array_windows() {
        if is_punct(equals, '=') && is_punct(greater, '>') {
            names.push(take_method.to_string());
        }
    }
    names
}

/// Reads `Name = path { fields }`. The form without fields only implements a conversion.
fn mirrored_struct(table: &[TokenTree]) -> Vec<String> {
    let Some(fields) = table.iter().find_map(braced) else {
        return Vec::new();
    };
    let name = identifiers(table).remove(0);
    let mut names = qualify(&name, row_names(&fields, ','));
    names.push(name);
    names
}

/// Returns the identifiers that are outside all brackets.
fn identifiers(tokens: &[TokenTree]) -> Vec<String> {
    let words = tokens.iter().filter(|it| matches!(it, TokenTree::Ident(_)));
    words.map(ToString::to_string).collect()
}

/// Returns the name of each `pub` item or field at any depth. A metavariable keeps its `$`.
fn names_after_pub(tokens: &[TokenTree]) -> Vec<String> {
    let mut names = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        if let TokenTree::Group(group) = token {
            names.extend(names_after_pub(&collect(group.stream())));
        } else if is_ident(token, "pub") {
            let mut rest = tokens[at..]
                .iter()
                .skip_while(|it| is_keyword(&it.to_string()));
            match (rest.next(), rest.next()) {
                (Some(word), Some(_)) if is_ident(word, "use") => {
                    let item = &tokens[at..];
                    names.extend(exports(&item[..row_length(item, ';')]));
                }
                (Some(dollar), Some(name)) if is_punct(dollar, '$') => {
                    names.push(format!("${name}"));
                }
                (Some(TokenTree::Ident(name)), _) => names.push(name.to_string()),
                // A restricted visibility, such as `pub(crate)`.
                _ => {}
            }
        }
    }
    names
}

#[test]
fn a_table_yields_its_public_names_without_types_or_values() {
    for (source, expected) in [
        (
            "bugs! { #[doc = \"\"] A = Some(no), true; B = None; }",
            "bugs! A, bugs! B",
        ),
        (
            "inputs! { A(no: u64), B { b: Map<u8, u8> }, }",
            "inputs! A, inputs! B, inputs! B::b",
        ),
        (
            "actions! { shared { A = no, no; } engine_only { B { b: No => 1 } = no; } }",
            "actions! A, actions! B, actions! B::b",
        ),
        ("catalog! { A B }", "catalog! A, catalog! B"),
        (
            "responses! { no -> A(pb::No) { a = no: list<u64> => take_a, } }",
            "responses! A, responses! A::a, responses! A::take_a",
        ),
        (
            "options! { no: A(pb::No) { with_a() => no = true, no = 1; } }",
            "options! A, options! A::with_a",
        ),
        ("range_options!(A(pb::No), a);", "range_options! A::a"),
        ("response_stream! { A(No) -> No, no }", "response_stream! A"),
        (
            "mirror! { A = no::No { a: u64 => no, } new { no: true } } mirror!(No => No: no);",
            "mirror! A, mirror! A::a",
        ),
        (
            "macro_rules! m { ($a:ident) => { pub enum A {} pub fn $a() {} pub use no as b; } }",
            "m! $a, m! A, m! b",
        ),
    ] {
        assert_eq!(items_in(source), expected, "{source}");
    }
}

#[test]
#[should_panic(expected = "cannot tell which public items `new_table!` declares")]
fn an_unknown_macro_is_rejected() {
    items_in("crate::new_table!(A, B);");
}
