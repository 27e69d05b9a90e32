//! Helpers for tests that read Rust sources as token streams.

use std::fs;
use std::path::Path;

use proc_macro2::{Delimiter, TokenStream, TokenTree};

pub(crate) fn parse(file: &Path) -> Vec<TokenTree> {
    let text =
        fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    let tokens = text.parse::<TokenStream>();
    collect(tokens.unwrap_or_else(|error| panic!("{}: {error}", file.display())))
}

pub(crate) fn collect(tokens: TokenStream) -> Vec<TokenTree> {
    tokens.into_iter().collect()
}

pub(crate) fn is_ident(token: &TokenTree, name: &str) -> bool {
    matches!(token, TokenTree::Ident(word) if word == name)
}

pub(crate) fn is_punct(token: &TokenTree, character: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == character)
}

/// Whether the token at `position` is preceded by `::`.
pub(crate) fn follows_path_separator(tokens: &[TokenTree], position: usize) -> bool {
    position >= 2 && is_punct(&tokens[position - 1], ':') && is_punct(&tokens[position - 2], ':')
}

/// Whether an attribute, such as `cfg(all(test, unix))`, restricts its item to test builds.
pub(crate) fn is_test_only(attribute: &[TokenTree]) -> bool {
    let [TokenTree::Ident(cfg), TokenTree::Group(condition)] = attribute else {
        return false;
    };
    cfg == "cfg" && requires_test(&collect(condition.stream()))
}

/// Returns the file that a `#[path = "..."]` attribute names, or `None` for another attribute.
pub(crate) fn path_attribute(attribute: &[TokenTree]) -> Option<String> {
    let [word, _, TokenTree::Literal(path)] = attribute else {
        return None;
    };
    is_ident(word, "path").then(|| path.to_string().replace('"', ""))
}

fn requires_test(condition: &[TokenTree]) -> bool {
    let parts = |group: &TokenTree| match group {
        TokenTree::Group(group) => collect(group.stream()),
        _ => Vec::new(),
    };
    let comma = |token: &TokenTree| is_punct(token, ',');
    match condition {
        [word] => is_ident(word, "test"),
        [word, group] if is_ident(word, "all") => parts(group).split(comma).any(requires_test),
        [word, group] if is_ident(word, "any") => parts(group)
            .split(comma)
            .filter(|part| !part.is_empty())
            .all(requires_test),
        _ => false,
    }
}

/// Returns the number of tokens in the item at the start of `tokens`.
pub(crate) fn item_length(tokens: &[TokenTree]) -> usize {
    let is_use = tokens
        .iter()
        .take_while(|token| !is_punct(token, ';') && !is_braces(token))
        .any(|token| is_ident(token, "use"));
    let is_end = |token: &TokenTree| is_punct(token, ';') || !is_use && is_braces(token);
    tokens
        .iter()
        .position(is_end)
        .map_or(tokens.len(), |end| end + 1)
}

fn is_braces(token: &TokenTree) -> bool {
    matches!(token, TokenTree::Group(group) if group.delimiter() == Delimiter::Brace)
}
