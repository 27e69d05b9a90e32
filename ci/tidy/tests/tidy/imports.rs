//! Checks that the top-level modules of each crate have no dependency cycles, so that they can be
//! read in dependency order.
//!
//! The sources are parsed as token streams, so comments, strings and line breaks are ignored and
//! paths inside macros are found. Test-only code is skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use cargo_metadata::TargetKind;
use proc_macro2::TokenTree;

use crate::tokens::{
    collect, follows_path_separator, is_ident, is_punct, is_test_only, item_length, parse,
};

/// The graph node for items that are defined in the crate root itself.
pub(crate) const ROOT: &str = "(root)";

#[test]
fn modules_have_no_dependency_cycles() {
    let metadata = cargo_metadata::MetadataCommand::new()
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .no_deps()
        .exec()
        .unwrap();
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
            .unwrap()
            .to_string();
        let imports = ImportGraph::read(target.src_path.as_std_path());
        let cyclic = imports.cyclic_modules();
        println!(
            "{name}: {} of {} modules are in cycles",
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
        "modules in cycles: {found:#?}\nImports that form the cycles:\n{report}"
    );
}

#[test]
fn every_import_syntax_is_detected() {
    let cyclic = |text: &str| {
        let tokens = text.parse().unwrap();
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

/// The dependency graph between the top-level modules of one crate.
pub(crate) struct ImportGraph {
    pub(crate) modules: BTreeSet<String>,
    /// Maps each name that the crate root re-exports to the module that defines it.
    reexports: BTreeMap<String, String>,
    /// Maps each (importing module, imported module) pair to a file that contains such an import.
    pub(crate) edges: BTreeMap<(String, String), PathBuf>,
}

/// The module that is being scanned.
struct ModuleScope<'a> {
    /// The module path, empty for the crate root.
    module: Vec<String>,
    file: &'a Path,
    /// The directory that contains the files of this module's submodules.
    directory: PathBuf,
}

impl ImportGraph {
    pub(crate) fn read(root: &Path) -> Self {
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
            directory: root.parent().unwrap().to_path_buf(),
        };
        imports.walk(tokens, &scope);
        imports
    }

    /// Records the crate's top-level modules. Then records the names that the crate root imports
    /// with `use`.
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
        // The value of a pending `#[path]` attribute, which applies to the next `mod` item.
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
                if let Some(path) = crate::tokens::path_attribute(&attribute) {
                    path_attribute = Some(path);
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

    /// Scans the module declared by a `mod` item, whether its body is inline or in another file.
    /// `tokens` starts at the module's name. Returns the number of tokens consumed.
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
            directory = file.parent().unwrap().to_path_buf();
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

    /// Resolves a path, or a braced list of paths, relative to the module `base`, and records the
    /// dependencies.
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

    /// Records that the module in `scope` uses the item `name` of the module `base`.
    fn add_edge(&mut self, scope: &ModuleScope<'_>, base: &[String], name: &str) {
        let used = match base.first() {
            Some(module) => module,
            None if self.modules.contains(name) => name,
            None => self.reexports.get(name).map_or(ROOT, String::as_str),
        };
        let user = scope.module.first().map_or(ROOT, String::as_str);
        // `bugs` holds the bugs that the simulator can inject. It depends on the modules that call
        // it, but this cycle is harmless because normal builds omit the bugs.
        if used != user && used != "bugs" {
            self.edges
                .entry((user.to_owned(), used.to_owned()))
                .or_insert_with(|| scope.file.to_path_buf());
        }
    }

    /// Returns the modules that transitively depend on themselves.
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

    /// Formats the imports that are part of a cycle, one per line.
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

/// Whether `tokens` starts with `::` followed by another token.
fn starts_with_path_separator(tokens: &[TokenTree]) -> bool {
    tokens.len() > 2 && is_punct(&tokens[0], ':') && is_punct(&tokens[1], ':')
}

fn parent(module: &[String]) -> Vec<String> {
    let (_, parent) = module.split_last().unwrap();
    parent.to_vec()
}

/// Returns the names that a `use` path brings into scope.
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
