//! No module of a crate needs, by way of others, a module that needs it: each can be read after those that it uses.
//!
//! The sources are read as tokens, so that comments, texts and line breaks do not matter and macros hide nothing. What
//! is compiled for tests alone does not count.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use cargo_metadata::TargetKind;
use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// The file that declares the modules, where something else in it is used.
const ROOT: &str = "(root)";

#[test]
fn modules_have_no_dependency_cycles() {
    let metadata = cargo_metadata::MetadataCommand::new()
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .no_deps()
        .exec()
        .expect("cargo metadata");
    let kinds = [TargetKind::Lib, TargetKind::Bin];
    let mut found = BTreeMap::new();
    let mut report = String::new();
    for target in metadata
        .packages
        .iter()
        .flat_map(|package| &package.targets)
        .filter(|target| target.kind.iter().any(|kind| kinds.contains(kind)))
    {
        let name = target
            .src_path
            .strip_prefix(&metadata.workspace_root)
            .expect("it lies in the workspace")
            .to_string();
        let imports = ImportGraph::read(target.src_path.as_std_path());
        let cyclic = imports.cyclic_modules();
        println!(
            "{name}: {} of {} modules stand in circles",
            cyclic.len(),
            imports.modules.len()
        );
        report += &imports.describe(&cyclic);
        if !cyclic.is_empty() {
            found.insert(name, cyclic);
        }
    }
    assert!(
        found.is_empty(),
        "in circles: {found:#?}\nThe imports in question:\n{report}"
    );
}

#[test]
fn every_import_syntax_is_detected() {
    let cyclic = |text: &str| {
        let tokens = text.parse().expect("they are tokens");
        let found =
            ImportGraph::from_tokens(&collect(tokens), Path::new("src/lib.rs")).cyclic_modules();
        found.into_iter().collect::<Vec<_>>().join(" ")
    };
    for (uses_b, uses_a) in [
        ("use crate::b::X;", "use crate::{a::Y, c};"),
        ("use super::b;", "const Y: u8 = crate::a::Y;"),
        (
            "mod inner { use super::super::b::X; }",
            "use super::{c, a};",
        ),
        ("fn f() { print!(\"{}\", crate::b::X) }", "use crate::Y;"),
    ] {
        let modules = format!("mod a {{ {uses_b} }} mod b {{ {uses_a} }} mod c {{}}");
        assert_eq!(
            cyclic(&format!("{modules} pub use a::Y;")),
            "a b",
            "{modules}"
        );
    }
    assert_eq!(
        cyclic("fn f() { a::g() } mod a { use crate::f; }"),
        "(root) a"
    );
    for acyclic in [
        "mod a { use crate::b::X; } mod b { use std::a::Y; } mod c { use crate::a; }",
        "mod a { use crate::b; } mod b { #[cfg(all(test, unix))] mod tests { use crate::a; } }",
        "mod a { use crate::b; } mod b { /* use crate::a; */ const TEXT: &str = \"crate::a::X\"; }",
    ] {
        assert_eq!(cyclic(acyclic), "", "{acyclic}");
    }
}

/// What the modules at the top of one crate use of each other.
struct ImportGraph {
    modules: BTreeSet<String>,
    /// Names that the root only passes on, with the module that has them.
    reexports: BTreeMap<String, String>,
    /// From one module to another, with a file that says so.
    edges: BTreeMap<(String, String), PathBuf>,
}

/// A place in the tree of modules.
struct ModuleScope<'a> {
    /// Empty at the root.
    module: Vec<String>,
    file: &'a Path,
    /// Where the files of its own modules lie.
    directory: PathBuf,
}

impl ImportGraph {
    fn read(root: &Path) -> Self {
        Self::from_tokens(&parse(root), root)
    }

    fn from_tokens(tokens: &[TokenTree], root: &Path) -> Self {
        let mut imports = Self {
            modules: BTreeSet::new(),
            reexports: BTreeMap::new(),
            edges: BTreeMap::new(),
        };
        imports.read_root(tokens);
        let scope = ModuleScope {
            module: Vec::new(),
            file: root,
            directory: root.parent().expect("a folder").to_path_buf(),
        };
        imports.walk(tokens, &scope);
        imports
    }

    /// Notes the modules that there are, then the names that `use` brings to the root.
    fn read_root(&mut self, tokens: &[TokenTree]) {
        for pair in tokens.windows(2) {
            if is_ident(&pair[0], "mod") {
                self.modules.insert(pair[1].to_string());
            }
        }
        for item in tokens.split(|token| is_punct(token, ';')) {
            let Some(start) = item.iter().rposition(|token| is_ident(token, "use")) else {
                continue;
            };
            let path = &item[start + 1..];
            let first = path
                .iter()
                .map(ToString::to_string)
                .find(|name| !["crate", "self", ":"].contains(&name.as_str()));
            if let Some(module) = first.filter(|first| self.modules.contains(first)) {
                for name in imported_names(path) {
                    self.reexports.insert(name, module.clone());
                }
            }
        }
    }

    fn walk(&mut self, tokens: &[TokenTree], scope: &ModuleScope<'_>) {
        let mut position = 0;
        // Where the next module lies, if an attribute says so.
        let mut path_attribute = None;
        while let Some(token) = tokens.get(position) {
            let next = tokens.get(position + 1);
            if is_punct(token, '#')
                && let Some(TokenTree::Group(attribute)) = next
            {
                position += 2;
                let attribute = collect(attribute.stream());
                if is_test_only(&attribute) {
                    position += item_length(&tokens[position..]);
                }
                if let [word, _, TokenTree::Literal(path)] = &attribute[..]
                    && is_ident(word, "path")
                {
                    path_attribute = Some(path.to_string().replace('"', ""));
                }
                continue;
            }
            match token {
                TokenTree::Ident(word) if word == "mod" => {
                    position += self.enter(&tokens[position + 1..], path_attribute.take(), scope);
                }
                TokenTree::Ident(word)
                    if !follows_path_separator(tokens, position)
                        && starts_with_path_separator(&tokens[position + 1..]) =>
                {
                    let base = match word.to_string().as_str() {
                        "crate" => Some(Vec::new()),
                        "super" => Some(parent(&scope.module)),
                        name if scope.module.is_empty() && self.modules.contains(name) => {
                            self.add_edge(scope, &[], name);
                            None
                        }
                        _ => None,
                    };
                    if let Some(base) = base {
                        self.follow(&tokens[position + 3..], &base, scope);
                    }
                }
                TokenTree::Group(group) => self.walk(&collect(group.stream()), scope),
                _ => {}
            }
            position += 1;
        }
    }

    /// Reads the module whose name comes first.
    fn enter(
        &mut self,
        tokens: &[TokenTree],
        path_attribute: Option<String>,
        scope: &ModuleScope<'_>,
    ) -> usize {
        let name = tokens[0].to_string();
        let mut module = scope.module.clone();
        module.push(name.clone());
        let mut directory = scope.directory.join(&name);
        if let Some(TokenTree::Group(body)) = tokens.get(1) {
            let inner = ModuleScope {
                module,
                file: scope.file,
                directory,
            };
            self.walk(&collect(body.stream()), &inner);
            return 2;
        }
        let sibling_file = scope.directory.join(format!("{name}.rs"));
        let file = if let Some(path) = path_attribute {
            let file = scope.file.with_file_name(path);
            directory = file.parent().expect("a folder").to_path_buf();
            file
        } else if sibling_file.exists() {
            sibling_file
        } else {
            directory.join("mod.rs")
        };
        let inner = ModuleScope {
            module,
            file: &file,
            directory,
        };
        self.walk(&parse(&file), &inner);
        1
    }

    /// Follows a path, or several in braces, from a module to what it names.
    fn follow(&mut self, path: &[TokenTree], base: &[String], scope: &ModuleScope<'_>) {
        match path.first() {
            Some(TokenTree::Ident(word))
                if word == "super" && starts_with_path_separator(&path[1..]) =>
            {
                self.follow(&path[3..], &parent(base), scope);
            }
            Some(TokenTree::Ident(word)) => self.add_edge(scope, base, &word.to_string()),
            Some(TokenTree::Group(list)) => {
                for item in collect(list.stream()).split(|token| is_punct(token, ',')) {
                    self.follow(item, base, scope);
                }
            }
            _ => {}
        }
    }

    /// Notes that something uses `name` of the module `base`.
    fn add_edge(&mut self, scope: &ModuleScope<'_>, base: &[String], name: &str) {
        let used = match base.first() {
            Some(module) => module,
            None if self.modules.contains(name) => name,
            None => self.reexports.get(name).map_or(ROOT, String::as_str),
        };
        let user = scope.module.first().map_or(ROOT, String::as_str);
        // Modules re-export their aliases from `compat`, but no code uses them.
        if used != user && used != "compat" {
            self.edges
                .entry((user.to_owned(), used.to_owned()))
                .or_insert_with(|| scope.file.to_path_buf());
        }
    }

    /// The modules that need themselves by way of others.
    fn cyclic_modules(&self) -> BTreeSet<String> {
        let mut nodes = self.modules.clone();
        nodes.insert(ROOT.to_owned());
        nodes.retain(|module| self.reaches(module, module));
        nodes
    }

    fn reaches(&self, from: &str, to: &str) -> bool {
        let mut seen = BTreeSet::new();
        let mut pending = vec![from];
        while let Some(module) = pending.pop() {
            for (_, used) in self.edges.keys().filter(|(user, _)| user == module) {
                if used == to {
                    return true;
                }
                if seen.insert(used) {
                    pending.push(used);
                }
            }
        }
        false
    }

    /// The imports that are part of a circle.
    fn describe(&self, cyclic: &BTreeSet<String>) -> String {
        self.edges
            .iter()
            .filter(|((user, used), _)| {
                cyclic.contains(user) && cyclic.contains(used) && self.reaches(used, user)
            })
            .map(|((user, used), file)| format!("  {user} uses {used}, in {}\n", file.display()))
            .collect()
    }
}

fn parse(file: &Path) -> Vec<TokenTree> {
    let text =
        fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    let tokens = text.parse::<TokenStream>();
    collect(tokens.unwrap_or_else(|error| panic!("{}: {error}", file.display())))
}

fn collect(tokens: TokenStream) -> Vec<TokenTree> {
    tokens.into_iter().collect()
}

fn is_ident(token: &TokenTree, name: &str) -> bool {
    matches!(token, TokenTree::Ident(word) if word == name)
}

fn is_punct(token: &TokenTree, character: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == character)
}

/// Whether a path goes on here.
fn starts_with_path_separator(tokens: &[TokenTree]) -> bool {
    tokens.len() > 2 && is_punct(&tokens[0], ':') && is_punct(&tokens[1], ':')
}

/// Whether the token at `at` is a later part of a path.
fn follows_path_separator(tokens: &[TokenTree], position: usize) -> bool {
    position >= 2 && is_punct(&tokens[position - 1], ':') && is_punct(&tokens[position - 2], ':')
}

fn parent(module: &[String]) -> Vec<String> {
    let (_, parent) = module.split_last().expect("the root has no parent");
    parent.to_vec()
}

/// The names that a `use` makes known.
fn imported_names(path: &[TokenTree]) -> Vec<String> {
    match path.last() {
        Some(TokenTree::Group(list)) => collect(list.stream())
            .split(|token| is_punct(token, ','))
            .flat_map(imported_names)
            .collect(),
        Some(name) => vec![name.to_string()],
        None => Vec::new(),
    }
}

/// Whether an attribute such as `cfg(all(test, unix))` leaves an item to tests.
fn is_test_only(attribute: &[TokenTree]) -> bool {
    let [TokenTree::Ident(cfg), TokenTree::Group(condition)] = attribute else {
        return false;
    };
    cfg == "cfg" && requires_test(&collect(condition.stream()))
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

/// The tokens of the item that begins here.
fn item_length(tokens: &[TokenTree]) -> usize {
    let is_use = tokens
        .iter()
        .take_while(|token| !is_punct(token, ';'))
        .any(|token| is_ident(token, "use"));
    let is_end = |token: &TokenTree| match token {
        TokenTree::Group(group) => !is_use && group.delimiter() == Delimiter::Brace,
        _ => is_punct(token, ';'),
    };
    tokens
        .iter()
        .position(is_end)
        .map_or(tokens.len(), |end| end + 1)
}
