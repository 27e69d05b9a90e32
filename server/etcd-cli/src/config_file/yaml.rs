//! Parses YAML into a tree, resolving aliases, merge keys and duplicate keys as etcd does.
//!
//! A strict YAML 1.2 parser runs first. If it fails, a Rust port of libyaml is tried. Neither reads
//! all valid files. etcd uses a Go port of libyaml, which accepts unindented lines inside
//! brackets or quotes, and `"a"# comment`. Only YAML 1.2 accepts a tab before a comment or on a
//! blank line.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use libyaml_safer as libyaml;
use saphyr_parser as saphyr;

/// The maximum nesting depth, which bounds the recursion when the YAML tree is walked or dropped. A
/// valid configuration file is only four levels deep.
const DEPTH_MAX: usize = 100;

const NULL_TAG: &str = "tag:yaml.org,2002:null";
const BINARY_TAG: &str = "tag:yaml.org,2002:binary";

/// A YAML value, and the line on which it starts. An alias (`*name`) shares the data of the node
/// that it refers to.
#[derive(Clone, Debug)]
pub struct Node {
    /// The line number.
    pub line: usize,
    /// The value.
    pub data: Data,
    depth: usize,
    /// The keys of a mapping that lost a value, because they repeat or are in a later document.
    discarded_keys: Rc<[String]>,
}

/// The content of a [`Node`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Data {
    /// No value.
    Null,
    /// The unparsed text of a scalar. The text is parsed later, according to the type of the flag
    /// being set. For example, `name: 1.10` stays the string `1.10` instead of becoming a number.
    Scalar(Rc<str>),
    /// A list of values.
    Sequence(Rc<[Node]>),
    /// Key-value pairs with distinct keys.
    Mapping(Rc<[(Node, Node)]>),
}

impl Node {
    /// Returns the entries of a mapping, with lowercase keys because etcd ignores their case.
    pub fn entries(&self) -> impl Iterator<Item = (String, &Self)> {
        let pairs = match &self.data {
            Data::Mapping(pairs) => &pairs[..],
            _ => &[],
        };
        let pairs = pairs.iter();
        pairs.filter_map(|(key, value)| Some((key.text()?.to_ascii_lowercase(), value)))
    }

    /// Returns the keys of a mapping that lost a value, in lowercase.
    pub fn discarded_keys(&self) -> impl Iterator<Item = &str> {
        self.discarded_keys.iter().map(String::as_str)
    }

    /// Returns, in lowercase, a key that this mapping has twice in the same case.
    pub fn repeated_key(&self) -> Option<&str> {
        self.discarded_keys().find(|key| {
            let written = 1 + self.discarded_keys().filter(|it| it == key).count();
            written > self.entries().filter(|(it, _)| it == key).count()
        })
    }

    /// Returns the text if this node is a scalar.
    pub fn text(&self) -> Option<&str> {
        match &self.data {
            Data::Scalar(text) => Some(text),
            _ => None,
        }
    }
}

/// Parses the first document, or returns `None` if there is none. Later documents are ignored.
pub fn parse(text: &str) -> Result<Option<Node>, String> {
    match parse_strict(text) {
        Err(_) if !has_tag_before_comma(text) => parse_libyaml(text),
        parsed => parsed,
    }
}

/// Detects input such as `[!tag, a]`, on which libyaml-safer panics.
fn has_tag_before_comma(text: &str) -> bool {
    text.match_indices('!').any(|(index, _)| {
        let word = text[index..].split_whitespace().next().unwrap_or_default();
        word.contains(',') && !text[..index].ends_with(char::is_alphanumeric)
    })
}

fn parse_libyaml(text: &str) -> Result<Option<Node>, String> {
    use libyaml::EventData as Event;
    // Append a newline, because libyaml-safer panics if the input ends within a line of a block
    // scalar.
    let terminated = format!("{text}\n");
    let mut parser = libyaml::Parser::new();
    parser.set_input(terminated.as_bytes());
    let mut tree = Builder::default();
    loop {
        let event = parser.parse().map_err(|error| match error.problem_mark() {
            Some(mark) => format!("line {}: {}", mark.line + 1, error.problem()),
            None => error.to_string(),
        })?;
        tree.line = event.start_mark.line as usize + 1;
        match event.data {
            Event::Scalar {
                anchor,
                tag,
                value,
                style,
                ..
            } => {
                let is_plain = style == libyaml::ScalarStyle::Plain;
                // If a block scalar ends the input, its value includes the newline that was
                // appended above. Remove that newline.
                let is_last = event.end_mark.index > text.len() as u64;
                let lacks_newline = is_last && !text.trim_end_matches(' ').ends_with(['\n', '\r']);
                let value = value
                    .strip_suffix('\n')
                    .filter(|_| lacks_newline)
                    .unwrap_or(&value);
                tree.scalar(value, is_plain, tag.as_deref(), anchor)
            }
            Event::Alias { anchor } => tree.alias(&anchor),
            Event::SequenceStart { anchor, .. } | Event::MappingStart { anchor, .. } => {
                tree.open(anchor)
            }
            Event::SequenceEnd => tree.close(false),
            Event::MappingEnd => tree.close(true),
            Event::StreamStart { .. } | Event::DocumentStart { .. } => Ok(()),
            // The document has ended, but unparsable text follows. An example is a key that is
            // indented less than the first key. etcd silently ignores such text. Report an error
            // instead, because the text could contain TLS settings.
            Event::DocumentEnd { implicit: true } if parser.parse().is_err() => Err(
                "unexpected text after the settings; use the same indentation for all top-level \
                 keys"
                    .to_owned(),
            ),
            Event::DocumentEnd { .. } | Event::StreamEnd => return Ok(tree.root),
        }
        .map_err(|problem| format!("line {}: {problem}", tree.line))?;
    }
}

fn parse_strict(text: &str) -> Result<Option<Node>, String> {
    use saphyr::Event;
    // saphyr identifies anchors by number, and uses 0 for no anchor.
    let name = |id: usize| (id != 0).then(|| id.to_string());
    let mut tree = Builder::default();
    for event in saphyr::Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| error.to_string())?;
        tree.line = span.start.line();
        match event {
            Event::Scalar(value, style, id, tag) => {
                let is_plain = style == saphyr::ScalarStyle::Plain;
                let tag = tag.map(|tag| format!("{}{}", tag.handle, tag.suffix));
                tree.scalar(&value, is_plain, tag.as_deref(), name(id))?;
            }
            Event::Alias(id) => tree.alias(&id.to_string())?,
            Event::SequenceStart(id, _) | Event::MappingStart(id, _) => tree.open(name(id))?,
            Event::SequenceEnd => tree.close(false)?,
            Event::MappingEnd => tree.close(true)?,
            Event::Nothing | Event::StreamStart | Event::DocumentStart(_) => {}
            Event::DocumentEnd | Event::StreamEnd => {}
        }
    }
    Ok(tree.root)
}

/// Builds the tree from a parser's events.
#[derive(Default)]
struct Builder {
    /// The line of the current event.
    line: usize,
    open: Vec<Collection>,
    anchors: BTreeMap<String, Node>,
    root: Option<Node>,
}

/// A sequence or mapping that is still being parsed. In a mapping, `items` alternates between keys
/// and values.
struct Collection {
    line: usize,
    anchor: Option<String>,
    items: Vec<Node>,
}

impl Builder {
    fn scalar(
        &mut self,
        text: &str,
        is_plain: bool,
        tag: Option<&str>,
        anchor: Option<String>,
    ) -> Result<(), String> {
        let data = match (tag, text) {
            (Some(NULL_TAG), _) => Data::Null,
            (None, "" | "~" | "null" | "Null" | "NULL") if is_plain => Data::Null,
            (Some(BINARY_TAG), _) => {
                let bytes = BASE64_STANDARD.decode(text.replace('\n', "")).ok();
                let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
                Data::Scalar(
                    text.ok_or("a !!binary value must be base64-encoded text")?
                        .into(),
                )
            }
            _ => Data::Scalar(text.into()),
        };
        let (line, depth) = (self.line, 0);
        self.add(
            Node {
                line,
                data,
                depth,
                discarded_keys: Rc::default(),
            },
            anchor,
        )
    }

    fn alias(&mut self, anchor: &str) -> Result<(), String> {
        let node = self.anchors.get(anchor).cloned();
        let node = node.ok_or_else(|| format!("unknown anchor '{anchor}' referenced"))?;
        self.add(node, None)
    }

    fn open(&mut self, anchor: Option<String>) -> Result<(), String> {
        check_depth(self.open.len())?;
        self.open.push(Collection {
            line: self.line,
            anchor,
            items: Vec::new(),
        });
        Ok(())
    }

    fn close(&mut self, is_mapping: bool) -> Result<(), String> {
        let closed = self.open.pop().ok_or("unbalanced brackets")?;
        let (line, items) = (closed.line, closed.items);
        let depth = 1 + items.iter().map(|item| item.depth).max().unwrap_or(0);
        let data = match is_mapping {
            true => Data::Mapping(pairs(&items)?.into()),
            false => Data::Sequence(items.as_slice().into()),
        };
        let keys = items.iter().step_by(2).filter(|_| is_mapping);
        let keys = keys.filter_map(|key| Some(key.text()?.to_ascii_lowercase()));
        let mut seen = BTreeSet::new();
        let discarded_keys = keys.filter(|key| !seen.insert(key.clone())).collect();
        self.add(
            Node {
                line,
                data,
                depth,
                discarded_keys,
            },
            closed.anchor,
        )
    }

    fn add(&mut self, node: Node, anchor: Option<String>) -> Result<(), String> {
        // `Self::open` checks only how deeply the YAML text is nested. Check the node's depth too,
        // because aliases can build a deep tree from flat text.
        check_depth(node.depth)?;
        if let Some(anchor) = anchor {
            self.anchors.insert(anchor, node.clone());
        }
        match (self.open.last_mut(), &mut self.root) {
            (Some(parent), _) => parent.items.push(node),
            (None, Some(root)) => {
                let later = node.entries().map(|(key, _)| key);
                root.discarded_keys = root.discarded_keys.iter().cloned().chain(later).collect();
            }
            (None, root) => *root = Some(node),
        }
        Ok(())
    }
}

fn check_depth(depth: usize) -> Result<(), String> {
    if depth > DEPTH_MAX {
        return Err(format!(
            "values are nested more than {DEPTH_MAX} levels deep"
        ));
    }
    Ok(())
}

/// Builds the key-value pairs of a YAML mapping from `items`, which alternates between keys and
/// values. If a key occurs twice, the later value wins, even if a `<<` merge supplies that value.
fn pairs(items: &[Node]) -> Result<Vec<(Node, Node)>, String> {
    let mut pairs: Vec<(Node, Node)> = Vec::new();
    let mut insert = |key: &Node, value: &Node| {
        pairs.retain(|(known, _)| known.text() != key.text());
        pairs.push((key.clone(), value.clone()));
    };
    for [key, value] in items.as_chunks().0 {
        if key.text() != Some("<<") {
            insert(key, value);
            continue;
        }
        let sources = match &value.data {
            Data::Sequence(sources) => sources,
            _ => std::slice::from_ref(value),
        };
        // In `<<: [*a, *b]`, the first mapping takes precedence, so insert it last.
        for source in sources.iter().rev() {
            let Data::Mapping(merged) = &source.data else {
                return Err("map merge requires map or sequence of maps as the value".to_owned());
            };
            merged.iter().for_each(|(key, value)| insert(key, value));
        }
    }
    Ok(pairs)
}
