//! Generates mutants by walking the core's syntax tree: swaps operators and methods, negates
//! conditions and deletes statements.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};

use syn::spanned::Spanned as _;
use syn::visit::{self, Visit};
use syn::{BinOp, Expr, Stmt, UnOp};

/// Files that are not mutated, because no simulated cluster runs them or they never change state:
/// operator tools, error messages, request validation that the server does before calling the node,
/// and test support.
const EXCLUDED_FILES: &[&str] = &[
    "apply/entry.rs",
    "checkpoint/bolt/check.rs",
    "checkpoint/bolt/seal.rs",
    "checkpoint/crash_disk.rs",
    "checkpoint/error.rs",
    "checkpoint/json.rs",
    "checkpoint/snap.rs",
    "checkpoint/stream.rs",
    "checkpoint/version.rs",
    "config.rs",
    "consensus/misjudging.rs",
    "disk.rs",
    "error.rs",
    "lease/never_early.rs",
    "lib.rs",
    "member/escape.rs",
    "member/url.rs",
    "member/version.rs",
    "museum.rs",
    "node/alone.rs",
    "node/check.rs",
    "node/measure.rs",
    "node/versions.rs",
    "offline.rs",
    "types.rs",
    "wal/error.rs",
    "wal/rewriting.rs",
    "wal/skip.rs",
    "watch/replaced.rs",
];
const EXCLUDED_DIRECTORIES: &[&str] = &["museum/", "request/", "watch/model/", "tests/"];

/// Functions that are not mutated, because they only report memory usage.
const EXCLUDED_FUNCTIONS: &[&str] = &["len_max", "memory_bytes"];
/// Code that contains one of these substrings is not mutated, because it concerns injected bugs,
/// metrics or memory capacity.
const EXCLUDED_PATTERNS: &[&str] = &[
    "museum::",
    "museum\"",
    "measured",
    ".did.",
    "shrink_to",
    "_capacity(",
    "reserve",
    "black_box",
];

/// One small change to the core's source.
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
    /// The zero-based index of this mutant among identical mutants in the same function.
    pub(crate) repetition: usize,
}

impl Mutant {
    pub(crate) fn location(&self) -> String {
        format!("core/src/{}:{}", self.file.display(), self.line)
    }

    /// Returns the name used in the results file and the allowlist. The name has no line number, so
    /// unrelated edits do not change it.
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

    /// Returns a pseudorandom sort key that depends only on the mutant's name.
    fn sample_key(&self) -> u64 {
        let hash = hash(self.name().as_bytes());
        (hash ^ (hash >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9)
    }
}

/// Returns the 64-bit FNV-1a hash of `bytes`.
pub(crate) fn hash(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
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

/// Returns every possible mutant, ordered by file and position.
pub(crate) fn all(root: &Path) -> Result<Vec<Mutant>, String> {
    let sources = root.join("core/src");
    let mut files = Vec::new();
    collect(&sources, Path::new(""), &mut files)?;
    files.sort_unstable();
    let mut mutants = Vec::new();
    for file in files {
        let path = sources.join(&file);
        let text =
            std::fs::read_to_string(&path).map_err(|e| format!("{}: {e}", path.display()))?;
        mutants.extend(in_file(&file, &text)?);
    }
    Ok(mutants)
}

/// Returns a deterministic sample of `count` mutants, numbered in source order.
pub(crate) fn sample(mut all: Vec<Mutant>, count: usize) -> Vec<Mutant> {
    all.sort_by_cached_key(Mutant::sample_key);
    all.truncate(count);
    all.sort_by(|a, b| {
        (&a.file, a.range.start, b.range.end).cmp(&(&b.file, b.range.start, a.range.end))
    });
    for (number, mutant) in (0..).zip(&mut all) {
        mutant.number = number;
    }
    all
}

fn collect(sources: &Path, directory: &Path, files: &mut Vec<PathBuf>) -> Result<(), String> {
    let path = sources.join(directory);
    let entries = std::fs::read_dir(&path).map_err(|e| format!("{}: {e}", path.display()))?;
    for entry in entries.flatten() {
        let name = directory.join(entry.file_name());
        let text = name.to_string_lossy().into_owned();
        if entry.path().is_dir() {
            collect(sources, &name, files)?;
        } else if text.ends_with(".rs")
            && !text.ends_with("tests.rs")
            && !EXCLUDED_FILES.contains(&&*text)
            && !EXCLUDED_DIRECTORIES
                .iter()
                .any(|directory| text.contains(directory))
        {
            files.push(name);
        }
    }
    Ok(())
}

pub(crate) fn in_file(file: &Path, text: &str) -> Result<Vec<Mutant>, String> {
    let parsed = syn::parse_file(text).map_err(|error| format!("{}: {error}", file.display()))?;
    let mut finder = Finder {
        file,
        text,
        function: String::new(),
        mutants: Vec::new(),
    };
    if !is_test_or_museum_only(&parsed.attrs) {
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
        whole: &impl syn::spanned::Spanned,
        to: String,
        is_statement: bool,
        differs: Option<String>,
    ) {
        let range = whole.span().byte_range();
        // Injected bugs are not part of the core's logic, and metrics and memory capacity are not
        // part of its state.
        let text = &self.text[range.clone()];
        if EXCLUDED_FUNCTIONS.contains(&&*self.function)
            || EXCLUDED_PATTERNS.iter().any(|it| text.contains(it))
        {
            return;
        }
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

    fn source(&self, part: &impl syn::spanned::Spanned) -> &str {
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
        let (before, after) = (
            &self.text[whole.start..name.start],
            &self.text[name.end..whole.end],
        );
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
        if !is_test_or_museum_only(attributes) {
            visit::visit_item(self, item);
        }
    }

    fn visit_impl_item(&mut self, item: &'ast syn::ImplItem) {
        // Methods named `check` only verify invariants, so they are not mutated either.
        let is_excluded = match item {
            syn::ImplItem::Fn(it) => {
                self.function = it.sig.ident.to_string();
                is_test_or_museum_only(&it.attrs)
                    || it.sig.constness.is_some()
                    || it.sig.ident == "check"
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
            let adds = matches!(inner, Expr::Binary(it) if matches!(it.op, BinOp::AddAssign(_) | BinOp::SubAssign(_)));
            if adds || matches!(inner, Expr::MethodCall(_) | Expr::Call(_) | Expr::Assign(_)) {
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
            // Skip branches and conditions that matter only when a bug is injected.
            Expr::If(it) if requires_injected_bug(&it.cond) => {
                if let Some((_, otherwise)) = &it.else_branch {
                    self.visit_expr(otherwise);
                }
                return;
            }
            _ if requires_injected_bug(expression) => return,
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

/// Returns whether `condition` can be evaluated an extra time without side effects. This is a
/// heuristic based on the source text.
fn is_side_effect_free(condition: &str) -> bool {
    const MUTATING_PATTERNS: &[&str] = &[
        "&mut",
        "?",
        "mem::",
        ".add(",
        ".advance",
        ".append",
        ".clear",
        ".confirm",
        ".decode",
        ".drain",
        ".draw",
        ".entry(",
        ".extend",
        ".insert",
        ".make",
        ".next",
        ".pack",
        ".pop",
        ".push",
        ".put",
        ".remove",
        ".replace",
        ".retain",
        ".send",
        ".set",
        ".split_off",
        ".start",
        ".swap",
        ".take(",
        ".try_",
        ".truncate",
        ".write",
        "_mut(",
    ];
    !MUTATING_PATTERNS
        .iter()
        .any(|change| condition.contains(change))
        && !consumes_iterator(condition)
}

/// Returns whether `condition` calls a method such as `any` directly on a variable. The variable is
/// then an iterator, which an extra evaluation would advance.
fn consumes_iterator(condition: &str) -> bool {
    const CALLS: &[&str] = &[".all(", ".any(", ".find(", ".find_map(", ".position("];
    let mut matches = CALLS.iter().flat_map(|call| condition.match_indices(call));
    matches.any(|(offset, _)| {
        let before = &condition[..offset];
        let rest = before.trim_end_matches(|it: char| it.is_alphanumeric() || it == '_');
        rest.len() < before.len() && !rest.ends_with('.')
    })
}

/// Returns whether the attributes include `cfg(test)` or a `cfg` on the `museum` feature.
fn is_test_or_museum_only(attributes: &[syn::Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        attribute.path().is_ident("cfg")
            && attribute.meta.require_list().is_ok_and(|list| {
                let condition = list.tokens.to_string();
                condition == "test" || condition.contains("museum")
            })
    })
}

/// Returns whether `item` implements `Debug` or `Display`.
fn is_formatting_impl(item: &syn::ItemImpl) -> bool {
    let name = item
        .trait_
        .as_ref()
        .and_then(|(_, path, _)| path.segments.last());
    name.is_some_and(|name| name.ident == "Debug" || name.ident == "Display")
}

/// Returns whether `condition` is always false in builds without the `museum` feature.
fn requires_injected_bug(condition: &Expr) -> bool {
    match condition {
        Expr::Binary(both) if matches!(both.op, BinOp::And(_)) => {
            requires_injected_bug(&both.left) || requires_injected_bug(&both.right)
        }
        Expr::Call(call) => matches!(&*call.func, Expr::Path(function)
            if function.path.segments.last().is_some_and(|it| it.ident == "planted" || it.ident == "strikes")),
        _ => false,
    }
}

/// Returns whether `expression` contains a `let` binding, which cannot be wrapped in parentheses.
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
                    if a > 1 && museum::strikes(Bug::X) { go(); } else if !museum::strikes(Bug::Y) { stay(); } \
                    a < 2 || a == 3 && museum::planted(Bug::Z) }";
        let found = in_file(Path::new("x.rs"), text).unwrap();
        let found: Vec<_> = found.iter().map(|it| it.from.as_str()).collect();
        assert_eq!(found, ["stay();", "a < 2"]);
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

    #[test]
    fn conditions_with_side_effects_are_detected() {
        for (condition, is_compared) in [
            ("rest.any(is_new)", false),
            ("a > 1 && !rest.all(is_new)", false),
            ("self.rest.iter().any(is_new)", true),
            ("self.rest.any(is_new)", true),
            ("rest.pop().is_some()", false),
        ] {
            assert_eq!(is_side_effect_free(condition), is_compared, "{condition}");
        }
    }
}
