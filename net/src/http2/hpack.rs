//! Removes fields from HPACK header blocks (RFC 7541), without decoding the other fields.
//!
//! `h2` resets a request that has one of these fields, whereas etcd's gRPC server ignores them:
//!
//! - An `:authority` that is not a URI authority. Clients send their target string, or nothing.
//! - `te` with a value other than `trailers`.
//! - `keep-alive`, `proxy-connection`, `transfer-encoding` and `upgrade`.
//!
//! A removed field never enters the dynamic table of `h2`, but it may be in the client's. Later
//! references to it are therefore removed too, and references to older entries are renumbered.
//! Evictions need no tracking: indexes count from the newest entry, and `h2` stores fewer entries
//! than the client, so it never evicts one earlier.

use std::borrow::Cow;
use std::sync::LazyLock;

use httlib_huffman::DecoderSpeed;
use http::uri::Authority;

const STATIC_AUTHORITY: usize = 1;
const STATIC_TRANSFER_ENCODING: usize = 57;
const FIRST_DYNAMIC: usize = 62;

/// The dynamic table has 4,096 bytes, and an entry takes at least 32.
const DYNAMIC_ENTRIES_MAX: usize = 128;

/// A longer `:authority` is removed without being decoded. A host name has at most 253 bytes.
const AUTHORITY_BYTES_MAX: usize = 1024;

/// An integer can have this many bytes after its prefix, as in `h2`.
const INTEGER_BYTES_MAX: usize = 4;

static NAMES: LazyLock<[(Known, Name); 6]> = LazyLock::new(|| {
    [
        (":authority", Name::Authority),
        ("te", Name::Te),
        ("keep-alive", Name::Removed),
        ("proxy-connection", Name::Removed),
        ("transfer-encoding", Name::Removed),
        ("upgrade", Name::Removed),
    ]
    .map(|(text, name)| (Known::new(text), name))
});

static TRAILERS: LazyLock<Known> = LazyLock::new(|| Known::new("trailers"));

/// Filters the header blocks of one connection, which must be passed in order.
///
/// The three integers have one bit per entry of the client's dynamic table. Bit 0 is the newest.
#[derive(Debug, Default)]
pub(super) struct FieldFilter {
    /// The entries that `h2` has not seen.
    removed: u128,
    /// The entries with the name `:authority`.
    authority: u128,
    /// The entries with the name `te`.
    te: u128,
}

/// The class of a field's name, which decides whether the field is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Name {
    Authority,
    Te,
    /// The field is removed, whatever its value.
    Removed,
    Other,
}

/// The action for one field.
enum Edit<'a> {
    Keep,
    Remove,
    /// Replace the index that starts the field, and keep `rest`.
    Renumber {
        prefix: Prefix,
        index: usize,
        rest: &'a [u8],
    },
}

impl FieldFilter {
    /// Returns `block` without the fields that `h2` would reject, or `None` if it is malformed.
    pub(super) fn filter<'a>(&mut self, block: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let mut edited: Option<Vec<u8>> = None;
        let mut unread = block;
        while !unread.is_empty() {
            let start = block.len() - unread.len();
            let edit = self.read_field(&mut unread)?;
            let end = block.len() - unread.len();
            if edited.is_none() && matches!(edit, Edit::Keep) {
                continue;
            }
            let output = edited.get_or_insert_with(|| block[..start].to_vec());
            match edit {
                Edit::Keep => output.extend_from_slice(&block[start..end]),
                Edit::Remove => {}
                Edit::Renumber {
                    prefix,
                    index,
                    rest,
                } => {
                    prefix.write(index, output);
                    output.extend_from_slice(rest);
                }
            }
        }
        Some(edited.map_or(Cow::Borrowed(block), Cow::Owned))
    }

    fn read_field<'a>(&mut self, unread: &mut &'a [u8]) -> Option<Edit<'a>> {
        let prefix = Prefix::of(*unread.first()?);
        let index = prefix.read(unread)?;
        if prefix == Prefix::TABLE_SIZE {
            return Some(Edit::Keep);
        }
        let after_index = *unread;
        let name = match index {
            0 if prefix != Prefix::INDEXED => Text::read(unread)?.as_name(),
            _ => self.name_at(index),
        };
        let is_kept = match prefix {
            // The static entry's value is empty, which is not a URI authority.
            Prefix::INDEXED => name != Name::Removed && index != STATIC_AUTHORITY,
            _ => is_accepted(name, Text::read(unread)?),
        };
        let new_index = self.renumber(index);
        if prefix == Prefix::LITERAL_WITH_INDEXING {
            self.insert(name, is_kept);
        }
        Some(if !is_kept {
            Edit::Remove
        } else if new_index == index {
            Edit::Keep
        } else {
            Edit::Renumber {
                prefix,
                index: new_index,
                rest: &after_index[..after_index.len() - unread.len()],
            }
        })
    }

    fn name_at(&self, index: usize) -> Name {
        match (index, dynamic_bit(index)) {
            (STATIC_AUTHORITY, _) => Name::Authority,
            (STATIC_TRANSFER_ENCODING, _) => Name::Removed,
            (_, Some(bit)) if self.removed & bit != 0 => Name::Removed,
            (_, Some(bit)) if self.authority & bit != 0 => Name::Authority,
            (_, Some(bit)) if self.te & bit != 0 => Name::Te,
            _ => Name::Other,
        }
    }

    /// Converts an index of the client's table to one of the table in `h2`.
    fn renumber(&self, index: usize) -> usize {
        let newer_entries = dynamic_bit(index).map_or(0, |bit| bit - 1);
        index - (self.removed & newer_entries).count_ones() as usize
    }

    fn insert(&mut self, name: Name, is_kept: bool) {
        self.removed = self.removed << 1 | u128::from(!is_kept);
        self.authority = self.authority << 1 | u128::from(name == Name::Authority);
        self.te = self.te << 1 | u128::from(name == Name::Te);
    }
}

/// Returns the bit of a dynamic table entry, or `None` for a static or invalid index.
fn dynamic_bit(index: usize) -> Option<u128> {
    let position = index.checked_sub(FIRST_DYNAMIC)?;
    (position < DYNAMIC_ENTRIES_MAX).then(|| 1 << position)
}

fn is_accepted(name: Name, value: Text<'_>) -> bool {
    match name {
        Name::Authority if value.bytes.len() > AUTHORITY_BYTES_MAX => false,
        Name::Authority => value
            .decode()
            .is_some_and(|value| Authority::try_from(&*value).is_ok()),
        Name::Te => value.is(&TRAILERS),
        Name::Removed => false,
        Name::Other => true,
    }
}

/// The first byte of an integer: `mask` selects the integer's bits, and `pattern` has the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Prefix {
    pattern: u8,
    mask: u8,
}

impl Prefix {
    pub(super) const INDEXED: Self = Self::new(0x80, 0x7f);
    pub(super) const LITERAL_WITH_INDEXING: Self = Self::new(0x40, 0x3f);
    pub(super) const TABLE_SIZE: Self = Self::new(0x20, 0x1f);
    pub(super) const LITERAL_NEVER_INDEXED: Self = Self::new(0x10, 0x0f);
    pub(super) const LITERAL: Self = Self::new(0x00, 0x0f);
    pub(super) const HUFFMAN_TEXT: Self = Self::new(0x80, 0x7f);
    pub(super) const PLAIN_TEXT: Self = Self::new(0x00, 0x7f);

    const fn new(pattern: u8, mask: u8) -> Self {
        Self { pattern, mask }
    }

    /// Returns the prefix of the field that starts with `byte`.
    fn of(byte: u8) -> Self {
        match byte {
            0x80.. => Self::INDEXED,
            0x40.. => Self::LITERAL_WITH_INDEXING,
            0x20.. => Self::TABLE_SIZE,
            0x10.. => Self::LITERAL_NEVER_INDEXED,
            _ => Self::LITERAL,
        }
    }

    fn read(self, unread: &mut &[u8]) -> Option<usize> {
        let mut value = usize::from(unread.split_off_first()? & self.mask);
        if value < usize::from(self.mask) {
            return Some(value);
        }
        for position in 0..INTEGER_BYTES_MAX {
            let byte = unread.split_off_first()?;
            value += usize::from(byte & 0x7f) << (7 * position);
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        None
    }

    pub(super) fn write(self, value: usize, output: &mut Vec<u8>) {
        if value < usize::from(self.mask) {
            output.push(self.pattern | value as u8);
            return;
        }
        output.push(self.pattern | self.mask);
        let mut rest = value - usize::from(self.mask);
        while rest > 0x7f {
            output.push(0x80 | rest as u8);
            rest >>= 7;
        }
        output.push(rest as u8);
    }
}

/// A string literal as the client sent it.
#[derive(Clone, Copy)]
struct Text<'a> {
    bytes: &'a [u8],
    is_huffman: bool,
}

impl<'a> Text<'a> {
    fn read(unread: &mut &'a [u8]) -> Option<Self> {
        let is_huffman = unread.first()? & Prefix::HUFFMAN_TEXT.pattern != 0;
        let length = Prefix::PLAIN_TEXT.read(unread)?;
        let bytes = unread.split_off(..length)?;
        Some(Self { bytes, is_huffman })
    }

    fn as_name(self) -> Name {
        let found = NAMES.iter().find(|(known, _)| self.is(known));
        found.map_or(Name::Other, |(_, name)| *name)
    }

    fn is(self, known: &Known) -> bool {
        match self.is_huffman {
            true => self.bytes == known.huffman,
            false => self.bytes == known.plain.as_bytes(),
        }
    }

    fn decode(self) -> Option<Cow<'a, [u8]>> {
        if !self.is_huffman {
            return Some(Cow::Borrowed(self.bytes));
        }
        let mut plain = Vec::with_capacity(2 * self.bytes.len());
        httlib_huffman::decode(self.bytes, &mut plain, DecoderSpeed::FourBits).ok()?;
        Some(Cow::Owned(plain))
    }
}

/// A string in both of its encodings, so that it can be recognized without decoding.
struct Known {
    plain: &'static str,
    huffman: Vec<u8>,
}

impl Known {
    fn new(plain: &'static str) -> Self {
        let mut huffman = Vec::new();
        httlib_huffman::encode(plain.as_bytes(), &mut huffman).expect("every byte has a code");
        Self { plain, huffman }
    }
}
