//! Bounds-checked access to a single bbolt page.

use std::ops::Range;

use bytes::Bytes;

use super::{
    BUCKET_HEADER_BYTES, ELEMENT_BYTES, FIRST_PAGE, FLAG_BRANCH, FLAG_LEAF, PAGE_HEADER_BYTES,
};
use crate::files::checkpoint::DatabaseError;

/// Reads a little-endian `u16` at offset `at`. The caller must have checked the bounds.
pub(super) fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(bytes[at..at + 2].try_into().expect("two bytes"))
}

/// Reads a little-endian `u32` at offset `at`. The caller must have checked the bounds.
pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

/// Reads a little-endian `u64` at offset `at`. The caller must have checked the bounds.
pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// Converts an offset or a count to `usize`. The caller must have checked it against the length of
/// the file, which is in memory, so the conversion cannot fail.
pub(super) fn to_usize(number: u64) -> usize {
    usize::try_from(number).expect("the file fits in the address space")
}

/// A location in a bbolt file, used in corruption errors.
#[derive(Clone, Debug)]
pub(super) struct PageLocation {
    /// The page ID.
    pub(super) page: u64,
    /// The file offset of the page, or of the inline bucket within it.
    pub(super) offset: u64,
    /// The name of the enclosing bucket, or empty if there is none.
    pub(super) bucket: Bytes,
}

impl PageLocation {
    /// Returns a location that is outside any bucket.
    pub(super) fn new(page: u64, offset: u64) -> Self {
        Self {
            page,
            offset,
            bucket: Bytes::new(),
        }
    }

    /// Returns a corruption error that points to the byte `at` bytes past this location.
    pub(super) fn damaged(&self, at: usize, problem: impl Into<String>) -> DatabaseError {
        DatabaseError::Damaged {
            page: self.page,
            offset: self.offset.saturating_add(at as u64),
            bucket: self.bucket.escape_ascii().to_string(),
            problem: problem.into(),
        }
    }
}

/// The type of a B+tree page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PageKind {
    /// A page of key-value items.
    Leaf,
    /// A page of child pointers.
    Branch,
}

/// A leaf or branch page, including its overflow pages.
#[derive(Clone, Debug)]
pub(super) struct Page {
    pub(super) bytes: Bytes,
    pub(super) location: PageLocation,
    pub(super) kind: PageKind,
    /// The number of elements. All their 16-byte headers are known to be inside the page.
    pub(super) count: usize,
    /// The number of overflow pages that follow the first page.
    pub(super) overflow: u64,
}

/// One element of a leaf page.
pub(super) struct LeafElement {
    /// 1 for a nested bucket, 0 for a key-value pair.
    pub(super) flags: u32,
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    /// The file offset of the value.
    pub(super) value_offset: u64,
}

impl Page {
    /// Opens tree page `id` in a file that has `high_water` pages in use.
    pub(super) fn open(
        file: &Bytes,
        page_size: usize,
        high_water: u64,
        id: u64,
        parent: &PageLocation,
    ) -> Result<Self, DatabaseError> {
        let last = high_water - 1;
        if id < FIRST_PAGE || id >= high_water {
            let problem = format!("points to page {id}, expected {FIRST_PAGE} to {last}");
            return Err(parent.damaged(0, problem));
        }
        let start = to_usize(id) * page_size;
        let location = PageLocation {
            page: id,
            offset: start as u64,
            bucket: parent.bucket.clone(),
        };
        let header = &file[start..start + PAGE_HEADER_BYTES];
        let found = u64_at(header, 0);
        if found != id {
            let problem = format!("the page header has ID {found}, expected {id}");
            return Err(location.damaged(0, problem));
        }
        let overflow = u64::from(u32_at(header, 12));
        if overflow >= high_water - id {
            let problem = format!("{overflow} overflow pages extend past page {last}");
            return Err(location.damaged(12, problem));
        }
        let end = start + (to_usize(overflow) + 1) * page_size;
        Self::parse(file.slice(start..end), location, overflow)
    }

    /// Opens the leaf page of an inline bucket. bbolt stores that page inside the bucket's `value`,
    /// after the bucket header. `location` is the position of `value` in the file.
    pub(super) fn inline(value: &Bytes, location: &PageLocation) -> Result<Self, DatabaseError> {
        if value.len() < BUCKET_HEADER_BYTES + PAGE_HEADER_BYTES {
            let problem = format!(
                "inline bucket has {} bytes, expected at least 32",
                value.len()
            );
            return Err(location.damaged(0, problem));
        }
        let location = PageLocation {
            offset: location.offset + BUCKET_HEADER_BYTES as u64,
            ..location.clone()
        };
        let page = Self::parse(value.slice(BUCKET_HEADER_BYTES..), location, 0)?;
        if page.kind != PageKind::Leaf {
            let problem = "an inline bucket is a branch page, expected a leaf page";
            return Err(page.location.damaged(8, problem));
        }
        Ok(page)
    }

    fn parse(bytes: Bytes, location: PageLocation, overflow: u64) -> Result<Self, DatabaseError> {
        let kind = match u16_at(&bytes, 8) {
            FLAG_LEAF => PageKind::Leaf,
            FLAG_BRANCH => PageKind::Branch,
            other => {
                let problem = format!("page type {other:#x}, expected leaf (2) or branch (1)");
                return Err(location.damaged(8, problem));
            }
        };
        let count = usize::from(u16_at(&bytes, 10));
        if PAGE_HEADER_BYTES + count * ELEMENT_BYTES > bytes.len() {
            let problem = format!("{count} elements do not fit into {} bytes", bytes.len());
            return Err(location.damaged(10, problem));
        }
        Ok(Self {
            bytes,
            location,
            kind,
            count,
            overflow,
        })
    }

    /// Returns element `index` of a leaf page.
    pub(super) fn item(&self, index: usize) -> Result<LeafElement, DatabaseError> {
        let at = PAGE_HEADER_BYTES + index * ELEMENT_BYTES;
        let flags = u32_at(&self.bytes, at);
        if flags > 1 {
            let problem = format!("item flags {flags:#x}, expected 0 or 1 (bucket)");
            return Err(self.location.damaged(at, problem));
        }
        let key_length = u32_at(&self.bytes, at + 8);
        let value_length = u32_at(&self.bytes, at + 12);
        let length = u64::from(key_length) + u64::from(value_length);
        let all = self.content(at, u32_at(&self.bytes, at + 4), length)?;
        let value_at = all.start + key_length as usize;
        let key = self.key(at, all.start..value_at)?;
        let value_offset = self.location.offset + value_at as u64;
        Ok(LeafElement {
            flags,
            key,
            value: self.bytes.slice(value_at..all.end),
            value_offset,
        })
    }

    /// Returns element `index` of a branch page: the child's lowest key and its page ID.
    pub(super) fn child(&self, index: usize) -> Result<(Bytes, u64), DatabaseError> {
        let at = PAGE_HEADER_BYTES + index * ELEMENT_BYTES;
        let length = u64::from(u32_at(&self.bytes, at + 4));
        let key = self.content(at, u32_at(&self.bytes, at), length)?;
        Ok((self.key(at, key)?, u64_at(&self.bytes, at + 8)))
    }

    /// Returns the bounds-checked byte range of an element's data. The element header is at offset
    /// `at`, and `position` is relative to that header.
    fn content(
        &self,
        at: usize,
        position: u32,
        length: u64,
    ) -> Result<Range<usize>, DatabaseError> {
        let start = at as u64 + u64::from(position);
        let end = start + length;
        let first = PAGE_HEADER_BYTES + self.count * ELEMENT_BYTES;
        if start < first as u64 || end > self.bytes.len() as u64 {
            let problem = format!(
                "element data spans bytes {start} to {end} of the page, outside the valid range \
                 {first} to {}",
                self.bytes.len()
            );
            return Err(self.location.damaged(at, problem));
        }
        Ok(to_usize(start)..to_usize(end))
    }

    fn key(&self, at: usize, range: Range<usize>) -> Result<Bytes, DatabaseError> {
        if range.is_empty() {
            return Err(self.location.damaged(at, "empty key"));
        }
        Ok(self.bytes.slice(range))
    }
}
