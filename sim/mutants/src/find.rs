//! Generates mutants by walking the syntax tree of `quorate-core`: swaps operators and methods,
//! negates conditions and deletes statements.
//!
//! Macro calls are never mutated. This also excludes the deliberate bugs that the simulator can
//! inject, because each of those is inside a `failpoint!` macro.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};

use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{BinOp, Expr, Stmt, UnOp};

use crate::exclusions::{excludes_code, excludes_file};
use crate::io::{files_in, read};
use crate::side_effects::is_side_effect_free;

/// A mutant: one small, deliberate change to the source code of `quorate-core`.
#[derive(Clone, Debug)]
pub(crate) struct Mutant {
    /// The number that enables the mutant at run time.
    pub(crate) number: u32,
    /// The source file, relative to `core/src`.
    pub(crate) file: PathBuf,
    /// The name of the enclosing function.
    pub(crate) function: String,
    pub(crate) line: usize,
    /// The byte range of the original code in the file.
    pub(crate) range: Range<usize>,
    pub(crate) from: String,
    pub(crate) to: String,
    /// Whether the mutant deletes a statement instead of replacing an expression.
    pub(crate) is_statement: bool,
    /// A side-effect-free Rust expression that is true when the mutant would behave differently
    /// from the original code. With `None`, every execution is assumed to differ.
    pub(crate) differs: Option<String>,
    /// Distinguishes mutants that make the same change at different places in one function. The
    /// first such mutant has 0, the second has 1, and so on.
    pub(crate) repetition: usize,
}

impl Mutant {
    pub(crate) fn location(&self) -> String {
        format!("core/src/{}:{}", self.file.display(), self.line)
    }

    /// Returns the name that identifies this mutant in the results file and in `equivalent.toml`. It
    /// contains no line number, so it stays the same when unrelated code is edited.
    pub(crate) fn name(&self) -> String {
        let line = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        let (file, function, from) = (self.file.display(), &self.function, line(&self.from));
        let change = match self.is_statement {
            true => format!("without `{from}`"),
            false => format!("`{from}` -> `{}`", line(&self.to)),
        };
        let repetition = match self.repetition {
            0 => String::new(),
            number => format!(" ({})", number + 1),
        };
        format!("{file} {function}: {change}{repetition}")
    }

    /// Returns the layer of the core that contains this mutant, such as `store`.
    pub(crate) fn layer(&self) -> String {
        let first = self.file.iter().next().unwrap_or_default();
        first.to_string_lossy().into_owned()
    }
}

impl fmt::Display for Mutant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let short = |text: &str| {
            let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
            match line.char_indices().nth(70) {
                Some((end, _)) => format!("{} ...", &line[..end]),
                None => line,
            }
        };
        let (location, from) = (self.location(), short(&self.from));
        match self.is_statement {
            true => write!(f, "{location} without `{from}`"),
            false => write!(f, "{location} `{from}` -> `{}`", short(&self.to)),
        }
    }
}

/// Returns all mutants except those in code that is excluded from mutation. The mutants are ordered
/// by file and position.
pub(crate) fn all(root: &Path) -> Result<Vec<Mutant>, String> {
    let mut mutants = candidates(root)?;
    mutants.retain(|it| !excludes_code(&it.function, &it.from));
    Ok(mutants)
}

/// Like [`all`], but also returns the mutants in code that [`excludes_code`] exempts from mutation
/// testing.
pub(crate) fn candidates(root: &Path) -> Result<Vec<Mutant>, String> {
    let mut mutants = Vec::new();
    for (file, text) in sources(root)? {
        mutants.extend(in_file(&file, &text)?);
    }
    Ok(mutants)
}

/// Returns the path, relative to `core/src`, and the text of each file to mutate.
pub(crate) fn sources(root: &Path) -> Result<Vec<(PathBuf, String)>, String> {
    let directory = root.join("core/src");
    let mut files = files_in(&directory)?;
    files.retain(|file| file.extension().is_some_and(|it| it == "rs") && !excludes_file(file));
    let with_text = |file| read(&directory.join(&file)).map(|text| (file, text));
    files.into_iter().map(with_text).collect()
}

pub(crate) fn in_file(file: &Path, text: &str) -> Result<Vec<Mutant>, String> {
    let parsed = syn::parse_file(text).map_err(|error| format!("{}: {error}", file.display()))?;
    let mut finder = Finder {
        file,
        text,
        function: String::new(),
        mutants: Vec::new(),
    };
    if !is_test_only(&parsed.attrs) {
        finder.visit_file(&parsed);
    }
    let mut names = BTreeMap::new();
    for mutant in &mut finder.mutants {
        let before = names.entry(mutant.name()).or_insert(0);
        mutant.repetition = *before;
        *before += 1;
    }
    Ok(finder.mutants)
}

struct Finder<'a> {
    file: &'a Path,
    text: &'a str,
    function: String,
    mutants: Vec<Mutant>,
}

impl Finder<'_> {
    fn add(
        &mut self,
        whole: &impl Spanned,
        to: String,
        is_statement: bool,
        differs: Option<String>,
    ) {
        let range = whole.span().byte_range();
        self.mutants.push(Mutant {
            number: 0,
            file: self.file.to_owned(),
            function: self.function.clone(),
            line: whole.span().start().line,
            from: self.text[range.clone()].to_owned(),
            range,
            to,
            is_statement,
            differs: differs.filter(|condition| is_side_effect_free(condition)),
            repetition: 0,
        });
    }

    fn source(&self, part: &impl Spanned) -> &str {
        &self.text[part.span().byte_range()]
    }

    fn add_binary(&mut self, binary: &syn::ExprBinary) {
        let replacement = match binary.op {
            BinOp::Lt(_) => "<=",
            BinOp::Le(_) => "<",
            BinOp::Gt(_) => ">=",
            BinOp::Ge(_) => ">",
            BinOp::Eq(_) => "!=",
            BinOp::Ne(_) => "==",
            BinOp::And(_) => "||",
            BinOp::Or(_) => "&&",
            BinOp::Add(_) => "-",
            BinOp::Sub(_) => "+",
            BinOp::Mul(_) => "/",
            BinOp::Div(_) => "*",
            _ => return,
        };
        let (left, right) = (self.source(&binary.left), self.source(&binary.right));
        let changed = format!("({left}) {replacement} ({right})");
        let differs = match replacement {
            "<" | "<=" | ">" | ">=" => Some(format!("({left}) == ({right})")),
            "&&" | "||" => Some(format!("({left}) != ({right})")),
            _ => None,
        };
        self.add(binary, changed, false, differs);
    }

    fn add_call(&mut self, call: &syn::ExprMethodCall) {
        let replacement = match &*call.method.to_string() {
            "min" => "max",
            "max" => "min",
            "any" => "all",
            "all" => "any",
            "is_some" => "is_none",
            "is_none" => "is_some",
            _ => return,
        };
        let (whole, name) = (call.span().byte_range(), call.method.span().byte_range());
        let before = &self.text[whole.start..name.start];
        let after = &self.text[name.end..whole.end];
        let changed = format!("{before}{replacement}{after}");
        let differs = match replacement {
            "is_some" | "is_none" => None,
            _ => Some(format!("({before}{}{after}) != ({changed})", call.method)),
        };
        self.add(call, changed, false, differs);
    }
}

impl<'ast> Visit<'ast> for Finder<'_> {
    fn visit_item(&mut self, item: &'ast syn::Item) {
        let attributes: &[syn::Attribute] = match item {
            syn::Item::Const(_) | syn::Item::Static(_) | syn::Item::Macro(_) => return,
            syn::Item::Fn(it) if it.sig.constness.is_some() => return,
            syn::Item::Fn(it) => &it.attrs,
            syn::Item::Impl(it) if is_formatting_impl(it) => return,
            syn::Item::Impl(it) => &it.attrs,
            syn::Item::Mod(it) => &it.attrs,
            _ => &[],
        };
        if let syn::Item::Fn(it) = item {
            self.function = it.sig.ident.to_string();
        }
        if !is_test_only(attributes) {
            visit::visit_item(self, item);
        }
    }

    fn visit_impl_item(&mut self, item: &'ast syn::ImplItem) {
        // Skip test code, const functions, and methods named `check`, which only verify invariants.
        let is_excluded = match item {
            syn::ImplItem::Fn(it) => {
                self.function = it.sig.ident.to_string();
                is_test_only(&it.attrs) || it.sig.constness.is_some() || it.sig.ident == "check"
            }
            _ => true,
        };
        if !is_excluded {
            visit::visit_impl_item(self, item);
        }
    }

    fn visit_stmt(&mut self, statement: &'ast Stmt) {
        if let Stmt::Expr(expression, Some(_)) = statement {
            let inner = match expression {
                Expr::Try(tried) => &*tried.expr,
                other => other,
            };
            let is_deletable = match inner {
                Expr::Binary(it) => matches!(it.op, BinOp::AddAssign(_) | BinOp::SubAssign(_)),
                other => matches!(other, Expr::MethodCall(_) | Expr::Call(_) | Expr::Assign(_)),
            };
            if is_deletable {
                let differs = match inner {
                    Expr::Assign(it) => {
                        let (left, right) = (self.source(&it.left), self.source(&it.right));
                        Some(format!("({left}) != ({right})"))
                    }
                    _ => None,
                };
                self.add(statement, String::new(), true, differs);
            }
        }
        visit::visit_stmt(self, statement);
    }

    fn visit_expr(&mut self, expression: &'ast Expr) {
        match expression {
            Expr::Const(_) | Expr::Macro(_) | Expr::Repeat(_) => return,
            Expr::Binary(binary) if !has_let(expression) => self.add_binary(binary),
            Expr::Unary(unary) if matches!(unary.op, UnOp::Not(_)) => {
                let positive = self.source(&unary.expr).to_owned();
                self.add(unary, positive, false, None);
            }
            Expr::MethodCall(call) => self.add_call(call),
            Expr::If(it)
                if matches!(
                    *it.cond,
                    Expr::MethodCall(_) | Expr::Path(_) | Expr::Field(_)
                ) =>
            {
                let negative = format!("!({})", self.source(&it.cond));
                self.add(&it.cond, negative, false, None);
            }
            _ => {}
        }
        visit::visit_expr(self, expression);
    }

    fn visit_pat(&mut self, _: &'ast syn::Pat) {}

    fn visit_type(&mut self, _: &'ast syn::Type) {}
}

/// Returns whether the attributes include `cfg(test)`.
fn is_test_only(attributes: &[syn::Attribute]) -> bool {
    let mut lists = attributes.iter().flat_map(|it| it.meta.require_list());
    lists.any(|list| list.path.is_ident("cfg") && list.tokens.to_string() == "test")
}

/// Returns whether `item` implements `Debug` or `Display`.
fn is_formatting_impl(item: &syn::ItemImpl) -> bool {
    let name = item.trait_.as_ref().and_then(|it| it.1.segments.last());
    name.is_some_and(|name| name.ident == "Debug" || name.ident == "Display")
}

/// Returns whether `expression` contains a `let`, as in `if let ... && ...`. Such an expression
/// cannot be mutated: mutation wraps the operands in parentheses, and Rust does not allow a
/// parenthesized `let`.
fn has_let(expression: &Expr) -> bool {
    match expression {
        Expr::Let(_) => true,
        Expr::Binary(binary) => has_let(&binary.left) || has_let(&binary.right),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_of_injected_bugs_is_not_mutated() {
        let text = "fn f(a: u64) -> bool { \
                    failpoint!(X if a > 1 => return true); \
                    failpoint!(hook wal::go(a + 1)); \
                    a < 2 }";
        let found = in_file(Path::new("x.rs"), text).unwrap();
        let found: Vec<_> = found.iter().map(|it| it.from.as_str()).collect();
        assert_eq!(found, ["a < 2"]);
    }

    #[test]
    fn operators_and_statements_are_mutated_outside_tests() {
        let text = "fn f(a: u64) -> bool { go(a + 1); a < 2 }\n#[cfg(test)]\nmod tests { fn g() -> bool { 1 < 2 } }";
        let found = in_file(Path::new("x.rs"), text).unwrap();
        let found: Vec<_> = found.iter().map(ToString::to_string).collect();
        assert_eq!(
            found,
            [
                "core/src/x.rs:1 without `go(a + 1);`",
                "core/src/x.rs:1 `a + 1` -> `(a) - (1)`",
                "core/src/x.rs:1 `a < 2` -> `(a) <= (2)`",
            ]
        );
    }
}
