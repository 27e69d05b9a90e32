//! Checks that the simulator uses every entry point of the core that the server uses.
//!
//! An entry point is a public function, or a variant of an enum that a driver passes to the core.
//! The sources are read as token streams, without test-only code, so the check needs no build.
//!
//! Tokens carry no types. A call is matched by its name and its number of arguments. If several
//! functions match, the path or the receiver decides, as in `View::list` or `view.list(..)`. If
//! neither does, the call counts for those of the types that the calling code names.
//! `ci/simulations/coverage.sh` shows what really runs.

use std::collections::BTreeSet;
use std::path::Path;

use proc_macro2::{Delimiter, TokenTree};

use crate::tokens::{
    collect, follows_path_separator, is_ident, is_punct, is_test_only, item_length, parse,
    path_attribute,
};

/// The entry points that only the server uses, with the reason.
const EXCEPTIONS: &[(&str, &[&str])] = &[
    (
        "It only reads, and needs a WAL that a real etcd has written. `ci/lifecycle.sh` tests it.",
        &["space::check_migration_space"],
    ),
    (
        "A simulated file frees its space when it is deleted, even while a response reads it.",
        &["Offloader::release_replaced_files"],
    ),
    (
        "They only report sizes for `check space`, and decide nothing.",
        &[
            "VersionScan::new",
            "VersionScan::revision",
            "VersionScan::step",
        ],
    ),
    (
        "These manage a memory mapping, and a simulated file is a buffer.",
        &["Content::new", "Content::release", "Content::with_prefetch"],
    ),
    (
        "`replica::open` calls these too. The server calls them earlier to check `--wal-dir`.",
        &["replica::prepare", "wal::exists"],
    ),
    (
        "The simulator reaches it through `Recovered::request_ids_begin_ms`.",
        &["LogContents::request_ids_begin_ms"],
    ),
    (
        "The simulator reaches it through `ValueReads::verify`.",
        &["ValueReads::ranges"],
    ),
    (
        "The simulator reaches these through `View::read_txn`.",
        &["ListedTxn::decode_all", "View::list_txn"],
    ),
    (
        "The simulator reaches these through `Hub::next`.",
        &["Hub::finish_large", "LargeRevision::read_responses"],
    ),
    (
        "They only end a watch's retention sooner, as the simulator's stalled watchers do.",
        &["Hub::release_history", "Offloader::replaced_bytes"],
    ),
    (
        "It only decides when a gRPC stream without watches ends.",
        &["Hub::is_exhausted"],
    ),
    (
        "It only guards against an operator's restore under a running member, on a real disk.",
        &["wal::is_live_segment"],
    ),
    (
        "These only delay or reject a request before it reaches the node, in the server's own code.",
        &[
            "Footprint::expected",
            "Footprint::of_txn",
            "Footprint::of_write",
            "PrefixSet::matching",
            "PrefixSet::new",
            "PrefixSizes::new",
        ],
    ),
    (
        "They keep the `db` file as other programs expect it. `sim/server` runs them with the server.",
        &[
            "EmptyDisk::with_placeholder",
            "checkpoint::create_placeholder",
            "checkpoint::is_placeholder",
        ],
    ),
    (
        "The simulator reaches it through `Url::parse_list`.",
        &["member::sort"],
    ),
    (
        "The server only calls another type's method with this name.",
        &["RwLock::new", "Wal::append"],
    ),
    (
        "These decide when a member waits for an operator. Only the server's lifecycle has that state.",
        &[
            "lifecycle::is_freshly_restored",
            "lifecycle::must_condemn",
            "lifecycle::needs_operator",
        ],
    ),
    (
        "These read a value for a metric or for the memory monitor.",
        &[
            "Condition::name",
            "Replica::log_bytes_written",
            "RunningPeer::verdict",
            "ValueUsage::cached_bytes",
            "ValueUsage::file_backed_bytes",
            "View::row_count",
            "View::value_usage",
        ],
    ),
    (
        "The simulator reaches these through `TestPager`.",
        &["Content::with_pager", "Pager::load"],
    ),
];

/// The enums whose variants ask the core to do something.
const INPUT_ENUMS: [&str; 4] = ["Input", "Request", "MembersChange", "Work"];

#[test]
fn simulator_uses_every_entry_point_that_the_server_uses() {
    let root = crate::root();
    let [core, server, simulator] = ["core", "server", "sim"].map(|name| {
        let directory = root.join(name).join("src");
        load(&parse(&directory.join("lib.rs")), &directory)
    });
    let found = server_only(&core, &server, &simulator);
    let excepted = EXCEPTIONS.iter().flat_map(|(_, names)| *names);
    let excepted: BTreeSet<_> = excepted.map(ToString::to_string).collect();
    let missing: Vec<_> = found.difference(&excepted).collect();
    assert!(
        missing.is_empty(),
        "the server uses these entry points, but the simulator does not. Call them from `sim/src`, \
         or add them to EXCEPTIONS with a reason: {missing:#?}"
    );
    let stale: Vec<_> = excepted.difference(&found).collect();
    assert!(stale.is_empty(), "remove these from EXCEPTIONS: {stale:#?}");
}

#[test]
fn calls_are_matched_to_entry_points() {
    let core = "impl View { pub fn list(&self, a: A<B, C>) {} pub fn new() {} fn private() {} }
        pub trait Disk { fn list(&self, a: A); }
        impl<D: Disk> Wal<D> { pub fn new() {} pub fn sync(&mut self) {} }
        mod replica { pub fn open(a: A) {} }
        pub use replica::{open};
        pub enum Input { Wake, Receive { from: A } }";
    for (server, simulator, expected) in [
        ("state.view.list(a)", "node.view().list(a)", ""),
        ("state.view.list(a)", "disk.list(a)", "View::list"),
        ("view.list(f(a, b))", "view.list(a, b)", "View::list"),
        ("View::new(); Vec::new()", "Wal::new()", "View::new"),
        ("wal.sync()", "logs.for_each(Wal::sync)", ""),
        (
            "wal.sync()",
            "#[cfg(test)] fn f() { wal.sync() }",
            "Wal::sync",
        ),
        ("replica::open(a)", "fn open(a: A) {}", "replica::open"),
        (
            "use quorate_core::machine::replica::open; open(|a, b| a)",
            "",
            "replica::open",
        ),
        ("open(a); View::private()", "", ""),
        ("file.sync()", "", ""),
        (
            "view.list(a)",
            "fn list(&self, a: A) {} View::new(); fields.list(a)",
            "View::list",
        ),
        (
            "f!(Input::Receive { from })",
            "Input::Wake",
            "Input::Receive",
        ),
    ] {
        let [core, server_tokens, simulator_tokens] = [core, server, simulator]
            .map(|text| load(&collect(text.parse().unwrap()), Path::new("")));
        let found = server_only(&core, &server_tokens, &simulator_tokens);
        assert_eq!(Vec::from_iter(found).join(" "), expected, "{server}");
    }
}

struct EntryPoint {
    /// The type, trait or enum, or the top-level module of a free function.
    owner: String,
    name: String,
    /// The number of parameters other than `self`.
    parameters: usize,
    is_method: bool,
}

impl EntryPoint {
    fn is_free(&self) -> bool {
        self.owner.starts_with(char::is_lowercase)
    }
}

/// Returns the entry points that `server` uses and `simulator` does not.
fn server_only(
    core: &[TokenTree],
    server: &[TokenTree],
    simulator: &[TokenTree],
) -> BTreeSet<String> {
    let mut entry_points = Vec::new();
    find_entry_points(core, "", false, &mut entry_points);
    let mut found =
        &Driver::uses(server, &entry_points, true) - &Driver::uses(simulator, &entry_points, false);
    // A driver implements these traits, and the core calls them.
    found.retain(|name| !name.starts_with("Disk::") && !name.starts_with("DiskFile::"));
    found
}

/// Inlines the modules that `tokens` declares, and removes attributes and test-only items.
/// `directory` holds the files of those modules.
fn load(tokens: &[TokenTree], directory: &Path) -> Vec<TokenTree> {
    let group = |delimiter, tokens: Vec<TokenTree>| {
        proc_macro2::Group::new(delimiter, tokens.into_iter().collect()).into()
    };
    let (mut loaded, mut rest) = (Vec::new(), tokens);
    // The file that a `#[path]` attribute names for the next module.
    let mut named_file = None;
    loop {
        rest = match rest {
            [hash, TokenTree::Group(attribute), rest @ ..] if is_punct(hash, '#') => {
                let attribute = collect(attribute.stream());
                let is_skipped = is_test_only(&attribute);
                named_file = path_attribute(&attribute).map(|path| directory.join(path));
                &rest[if is_skipped { item_length(rest) } else { 0 }..]
            }
            [word, name, body, rest @ ..] if is_ident(word, "mod") => {
                let directory = directory.join(name.to_string());
                let file = named_file.take().unwrap_or(directory.with_extension("rs"));
                let body = match body {
                    TokenTree::Group(body) => collect(body.stream()),
                    _ if file.exists() => parse(&file),
                    _ => parse(&directory.join("mod.rs")),
                };
                let body = group(Delimiter::Brace, load(&body, &directory));
                loaded.extend([word.clone(), name.clone(), body]);
                rest
            }
            [TokenTree::Group(inner), rest @ ..] => {
                let tokens = load(&collect(inner.stream()), directory);
                loaded.push(group(inner.delimiter(), tokens));
                rest
            }
            [token, rest @ ..] => {
                loaded.push(token.clone());
                rest
            }
            [] => return loaded,
        };
    }
}

/// Collects the entry points among the items in `tokens`, which belong to `owner`.
fn find_entry_points(
    mut tokens: &[TokenTree],
    owner: &str,
    is_trait: bool,
    found: &mut Vec<EntryPoint>,
) {
    while !tokens.is_empty() {
        let item;
        (item, tokens) = tokens.split_at(item_length(tokens));
        let words = outside_generics(item);
        let keywords = ["mod", "impl", "trait", "enum", "fn"];
        let is_keyword = |word: &&TokenTree| keywords.iter().any(|it| is_ident(word, it));
        let Some(at) = words.iter().position(is_keyword) else {
            continue;
        };
        let (name, body) = (words[at + 1].to_string(), contents(item.last()));
        let is_public = is_ident(words[0], "pub") && matches!(words[1], TokenTree::Ident(_));
        match words[at].to_string().as_str() {
            // These modules hold old names, injected bugs and test support.
            "mod" if ["bugs", "testing"].contains(&name.as_str()) => {}
            // Public paths omit the layer.
            "mod" if owner.is_empty() && crate::layers::of("core").contains(&name) => {
                find_entry_points(&body, owner, false, found);
            }
            "mod" if !owner.is_empty() => find_entry_points(&body, owner, false, found),
            "mod" | "impl" => find_entry_points(&body, &name, false, found),
            "trait" if is_public => find_entry_points(&body, &name, true, found),
            "enum" if is_public && INPUT_ENUMS.contains(&name.as_str()) => {
                let variants = body.split(|token| is_punct(token, ','));
                found.extend(variants.filter_map(<[_]>::first).map(|it| EntryPoint {
                    owner: name.clone(),
                    name: it.to_string(),
                    parameters: 0,
                    is_method: false,
                }));
            }
            "fn" if is_public || is_trait => {
                let parameters = contents(words.get(at + 2).copied());
                let parameters = outside_generics(&parameters);
                let is_method = parameters.iter().any(|token| is_ident(token, "self"));
                found.push(EntryPoint {
                    owner: owner.to_owned(),
                    name,
                    parameters: list_length(&parameters) - usize::from(is_method),
                    is_method,
                });
            }
            _ => {}
        }
    }
}

/// A crate that uses the core.
struct Driver<'a> {
    entry_points: Vec<&'a EntryPoint>,
    is_server: bool,
    /// Every identifier in the crate.
    mentioned: BTreeSet<String>,
    /// The names of the crate's own functions.
    defined: BTreeSet<String>,
}

impl Driver<'_> {
    /// Returns the entry points that the crate `tokens` uses.
    fn uses(
        tokens: &[TokenTree],
        entry_points: &[EntryPoint],
        is_server: bool,
    ) -> BTreeSet<String> {
        // The backup library has types of the same names as the core.
        let [from_core, from_backup] =
            ["quorate_core", "quorate_backup"].map(|it| imports(tokens, it));
        let is_foreign = |name| from_backup.contains(name) && !from_core.contains(name);
        let words = identifiers(tokens);
        let definitions = words.windows(2).filter(|pair| pair[0] == "fn");
        let driver = Driver {
            is_server,
            entry_points: entry_points
                .iter()
                .filter(|it| !is_foreign(&it.owner))
                .collect(),
            defined: definitions.map(|pair| pair[1].clone()).collect(),
            mentioned: words.into_iter().collect(),
        };
        let mut used = BTreeSet::new();
        driver.scan(tokens, Vec::new(), &mut used);
        used
    }

    /// Adds the entry points that `tokens` refers to. `imported` holds the names that the enclosing
    /// scopes import from the core.
    fn scan(&self, tokens: &[TokenTree], mut imported: Vec<String>, used: &mut BTreeSet<String>) {
        let mut at = 0;
        while let Some(token) = tokens.get(at) {
            let mut length = 1;
            if is_ident(token, "use") && !is_punct(&tokens[at + 1], '<') {
                length = item_length(&tokens[at..]);
                if is_ident(&tokens[at + 1], "quorate_core") {
                    imported.extend(identifiers(&tokens[at..at + length]));
                }
            } else if let TokenTree::Group(group) = token {
                self.scan(&collect(group.stream()), imported.clone(), used);
            } else if let TokenTree::Ident(name) = token {
                let found = self.resolve(&name.to_string(), tokens, at, &imported);
                used.extend(found.iter().map(|it| format!("{}::{name}", it.owner)));
            }
            at += length;
        }
    }

    /// Returns the entry points that `name`, at position `at` of `tokens`, can refer to.
    fn resolve(
        &self,
        name: &String,
        tokens: &[TokenTree],
        at: usize,
        imported: &[String],
    ) -> Vec<&EntryPoint> {
        let mut found: Vec<_> = self
            .entry_points
            .iter()
            .copied()
            .filter(|it| it.name == *name)
            .collect();
        if found.is_empty() {
            return found;
        }
        let is_name = |token: &&TokenTree| matches!(token, TokenTree::Ident(_));
        let qualifier = tokens[..at].iter().rfind(is_name).map(ToString::to_string);
        let qualifier = qualifier.unwrap_or_default();
        let arguments = argument_count(tokens.get(at + 1));
        let is_free =
            |it: &EntryPoint| it.is_free() && arguments.is_none_or(|n| n == it.parameters);
        if follows_path_separator(tokens, at) {
            let is_module =
                qualifier.starts_with(char::is_lowercase) && imported.contains(&qualifier);
            found.retain(|it| it.owner == qualifier || is_module && is_free(it));
        } else if at > 0 && is_punct(&tokens[at - 1], '.') {
            found.retain(|it| it.is_method && arguments == Some(it.parameters));
            self.narrow_methods(&mut found, name, &qualifier, imported);
        } else {
            found.retain(|it| is_free(it) && imported.contains(name));
        }
        found
    }

    /// Keeps those of the methods `found` that `receiver.name(..)` is likely to call.
    fn narrow_methods(
        &self,
        found: &mut Vec<&EntryPoint>,
        name: &str,
        receiver: &str,
        imported: &[String],
    ) {
        let is_own_name = self.defined.contains(name);
        let must_name_type = self.is_server && is_own_name;
        found.retain(|it| {
            receiver != "self" && (!must_name_type || self.mentioned.contains(&it.owner))
        });
        let word = receiver.rsplit('_').next().unwrap_or_default();
        let is_receiver = |it: &&EntryPoint| {
            let owner = it.owner.to_lowercase();
            word.len() > 2 && (owner.starts_with(word) || owner.ends_with(word))
        };
        if found.iter().any(is_receiver) {
            found.retain(is_receiver);
        } else if is_own_name || self.is_server && !name.contains('_') {
            // A one-word name, such as `contains`, is often a method of another library. That must
            // not count against the simulator.
            found.retain(|it| imported.contains(&it.owner));
        } else if found.len() > 1 {
            found.retain(|it| self.mentioned.contains(&it.owner));
        }
    }
}

/// Returns the identifiers in all declarations that start with `use library`.
fn imports(tokens: &[TokenTree], library: &str) -> Vec<String> {
    let found = (0..tokens.len()).flat_map(|at| match &tokens[at..] {
        rest @ [word, name, ..] if is_ident(word, "use") && is_ident(name, library) => {
            identifiers(&rest[..item_length(rest)])
        }
        rest => imports(&contents(rest.first()), library),
    });
    found.collect()
}

fn identifiers(tokens: &[TokenTree]) -> Vec<String> {
    let words = tokens.iter().flat_map(|token| match token {
        TokenTree::Ident(word) => vec![word.to_string()],
        _ => identifiers(&contents(Some(token))),
    });
    words.collect()
}

/// Returns the number of arguments, if `token` is an argument list.
fn argument_count(token: Option<&TokenTree>) -> Option<usize> {
    let is_list =
        matches!(token?, TokenTree::Group(it) if it.delimiter() == Delimiter::Parenthesis);
    let tokens = contents(token);
    // The commas between a closure's parameters do not separate arguments.
    let (mut kept, mut is_inside) = (Vec::new(), false);
    for token in &tokens {
        let starts_argument = |it: &&TokenTree| is_punct(it, ',') || is_ident(it, "move");
        if is_inside {
            is_inside = !is_punct(token, '|');
        } else {
            is_inside = is_punct(token, '|') && kept.last().is_none_or(starts_argument);
            kept.push(token);
        }
    }
    is_list.then(|| list_length(&kept))
}

fn list_length(tokens: &[&TokenTree]) -> usize {
    let items = tokens.split(|token| is_punct(token, ','));
    items.filter(|item| !item.is_empty()).count()
}

/// Returns the tokens of a declaration that are not between angle brackets.
fn outside_generics(tokens: &[TokenTree]) -> Vec<&TokenTree> {
    let (mut kept, mut depth, mut follows_dash) = (Vec::new(), 0, false);
    for token in tokens {
        if is_punct(token, '<') {
            depth += 1;
        } else if is_punct(token, '>') && !follows_dash {
            depth -= 1;
        } else if depth == 0 {
            kept.push(token);
        }
        follows_dash = is_punct(token, '-');
    }
    kept
}

fn contents(token: Option<&TokenTree>) -> Vec<TokenTree> {
    match token {
        Some(TokenTree::Group(group)) => collect(group.stream()),
        _ => Vec::new(),
    }
}
