//! A zero-copy reader for untrusted bbolt files.
//!
//! Malicious input cannot cause a panic or an infinite loop:
//!
//! - Every access is bounds-checked against its page.
//! - A tree can be at most [`DEPTH_MAX`] levels deep.
//! - Keys must increase across the whole traversal, and every page except a root must have a key.
//!   Reaching a page twice would repeat a key, which is an error. A traversal therefore visits no
//!   more pages than the file has.

use std::ops::Range;

use bytes::Bytes;

use super::check::PageSet;
use super::page::{Page, PageKind, PageLocation, u64_at};
use super::{
    BUCKET_HEADER_BYTES, FIRST_PAGE, ITEM_BUCKET, META_BYTES, Meta, NO_FREELIST, PAGE_HEADER_BYTES,
};
use crate::files::checkpoint::DatabaseError;

/// The maximum tree depth. Even with only two children per page, it allows for 2^40 leaves.
const DEPTH_MAX: usize = 40;

/// The page sizes that bbolt tries when it searches for the second meta page, as exponents of two:
/// 1 KiB to 16 MiB.
const PAGE_SIZES: std::ops::RangeInclusive<u32> = 10..=24;

/// A complete bbolt file whose current meta page has been validated.
#[derive(Clone, Debug)]
pub struct Database {
    pub(super) bytes: Bytes,
    pub(super) meta: Meta,
}

/// A bucket in a bbolt file.
#[derive(Clone, Debug)]
pub struct Bucket {
    database: Database,
    location: PageLocation,
    root: Root,
}

#[derive(Clone, Debug)]
enum Root {
    Page(u64),
    /// An inline bucket's whole value: the bucket header followed by a leaf page.
    Inline(Bytes),
}

/// An entry in a bucket.
#[derive(Clone, Debug)]
pub enum Item {
    /// A key-value pair. Both are zero-copy slices of the file.
    Pair {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
    },
    /// A nested bucket.
    Bucket(Bucket),
}

/// An iterator over a bucket's items in key order. It stops after the first error.
#[derive(Debug)]
pub struct Items {
    database: Database,
    stack: Vec<Frame>,
    /// The key of the previous item, used to check that keys increase.
    last_key: Bytes,
    /// The pages visited so far. Tracked only during a consistency check.
    pub(super) visited: Option<PageSet>,
}

#[derive(Debug)]
struct Frame {
    page: Page,
    next: usize,
    /// The inclusive lower bound for keys in this page. Empty means unbounded.
    lower: Bytes,
    /// The exclusive upper bound for keys in this page. `None` means unbounded.
    upper: Option<Bytes>,
}

impl Database {
    /// Opens the bbolt file in `bytes`. Selects the valid meta page with the highest transaction
    /// ID, and checks that the file is long enough for the page count in that meta page.
    pub fn open(bytes: Bytes) -> Result<Self, DatabaseError> {
        let meta = current_meta(&bytes)?;
        let location = PageLocation::new(meta.txid % 2, 0);
        let in_use = meta.high_water.checked_mul(u64::from(meta.page_size));
        if in_use.is_none_or(|length| length > bytes.len() as u64) {
            let (pages, size) = (meta.high_water, meta.page_size);
            let problem = format!(
                "the file has {} bytes, expected at least {pages} pages of {size} bytes",
                bytes.len()
            );
            return Err(location.damaged(0, problem));
        }
        for (role, page) in [("root", meta.root), ("freelist", meta.freelist)] {
            let stored = role == "root" || page != NO_FREELIST;
            if stored && !(FIRST_PAGE..meta.high_water).contains(&page) {
                let problem = format!(
                    "{role} page is {page}, expected at least {FIRST_PAGE} and less than {}",
                    meta.high_water
                );
                return Err(location.damaged(0, problem));
            }
        }
        Ok(Self { bytes, meta })
    }

    /// Returns the page size in bytes.
    pub fn page_size(&self) -> u32 {
        self.meta.page_size
    }

    /// Returns the number of bytes in use, which excludes preallocated space at the end of the
    /// file.
    pub fn length(&self) -> u64 {
        self.meta.high_water * u64::from(self.meta.page_size)
    }

    /// Returns the root bucket, whose items are the top-level buckets.
    pub fn root(&self) -> Bucket {
        let location = PageLocation::new(self.meta.root, 0);
        Bucket {
            database: self.clone(),
            location,
            root: Root::Page(self.meta.root),
        }
    }

    /// Returns the top-level bucket called `name`, if it exists.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket>, DatabaseError> {
        for item in self.root().items()? {
            match item? {
                Item::Bucket(bucket) if bucket.name() == name => return Ok(Some(bucket)),
                _ => {}
            }
        }
        Ok(None)
    }
}

/// Returns the valid meta page with the highest transaction ID, as bbolt does.
pub(super) fn current_meta(bytes: &Bytes) -> Result<Meta, DatabaseError> {
    let location = PageLocation::new(0, 0);
    let first = meta_at(bytes, 0);
    // If the first meta page is invalid, the page size is unknown, so probe for the second meta
    // page at each possible size.
    let size = match &first {
        Ok(meta) => Some(meta.page_size as usize),
        Err(_) => PAGE_SIZES.map(|power| 1 << power).find(
            |size| matches!(meta_at(bytes, *size), Ok(meta) if meta.page_size as usize == *size),
        ),
    };
    let second = size.map_or(Err("not found"), |size| meta_at(bytes, size));
    let meta = match (first, second) {
        (Ok(first), Ok(second)) if first.txid > second.txid => first,
        (_, Ok(meta)) | (Ok(meta), Err(_)) => meta,
        (Err(first), Err(second)) => {
            let problem = format!("no valid meta page; page 0: {first}; page 1: {second}");
            return Err(location.damaged(0, problem));
        }
    };
    let size = meta.page_size;
    if !size.is_power_of_two() || !PAGE_SIZES.contains(&size.trailing_zeros()) {
        let problem = format!("page size {size}, expected a power of two from 1 KiB to 16 MiB");
        return Err(location.damaged(PAGE_HEADER_BYTES + 8, problem));
    }
    Ok(meta)
}

fn meta_at(bytes: &Bytes, page: usize) -> Result<Meta, &'static str> {
    let start = page + PAGE_HEADER_BYTES;
    let meta = bytes.get(start..start + META_BYTES);
    Meta::decode(meta.ok_or("past the end of the file")?)
}

impl Bucket {
    /// Returns the bucket's name, which is empty for the root bucket.
    pub fn name(&self) -> &[u8] {
        &self.location.bucket
    }

    /// Returns an iterator over the bucket's items in key order.
    pub fn items(&self) -> Result<Items, DatabaseError> {
        self.items_with_tracking(None)
    }

    /// Returns an iterator over the bucket's items. If `visited` is `Some`, the iterator adds each
    /// page that it enters to that set.
    pub(super) fn items_with_tracking(
        &self,
        visited: Option<PageSet>,
    ) -> Result<Items, DatabaseError> {
        let mut items = Items {
            database: self.database.clone(),
            stack: Vec::new(),
            last_key: Bytes::new(),
            visited,
        };
        match &self.root {
            Root::Page(id) => items.enter(*id, &self.location, Bytes::new(), None)?,
            Root::Inline(value) => {
                let page = Page::inline(value, &self.location)?;
                items.stack.push(Frame {
                    page,
                    next: 0,
                    lower: Bytes::new(),
                    upper: None,
                });
            }
        }
        Ok(items)
    }

    /// Returns a corruption error for the bucket as a whole.
    pub(crate) fn damaged(&self, problem: String) -> DatabaseError {
        self.location.damaged(0, problem)
    }

    fn from_item(
        database: &Database,
        location: &PageLocation,
        name: Bytes,
        value: Bytes,
        offset: u64,
    ) -> Result<Self, DatabaseError> {
        let location = PageLocation {
            page: location.page,
            offset,
            bucket: name,
        };
        if value.len() < BUCKET_HEADER_BYTES {
            let problem = format!(
                "bucket value has {} bytes, expected at least 16",
                value.len()
            );
            return Err(location.damaged(0, problem));
        }
        let root = match u64_at(&value, 0) {
            0 => Root::Inline(value),
            page => Root::Page(page),
        };
        Ok(Self {
            database: database.clone(),
            location,
            root,
        })
    }
}

impl Iterator for Items {
    type Item = Result<Item, DatabaseError>;

    fn next(&mut self) -> Option<Self::Item> {
        let item = self.step().transpose();
        if matches!(item, Some(Err(_))) {
            self.stack.clear();
        }
        item
    }
}

impl Items {
    /// Looks up `key`, starting at the leaf of the previous lookup. `load` is called before a page
    /// is read, and returns whether it is readable. Must not be mixed with iteration.
    pub(crate) fn seek(&mut self, key: &[u8], load: impl Fn(&[u8]) -> bool) -> Option<Bytes> {
        // The root contains every key.
        while !self.stack.last()?.contains(key) {
            self.stack.pop();
        }
        loop {
            let page = &self.stack.last()?.page;
            if page.count == 0 || !load(&page.bytes) {
                return None;
            }
            // Binary search for the last element whose key is at most `key`. If there is none,
            // `low` stays at the first element.
            let (mut low, mut high) = (0, page.count);
            while high - low > 1 {
                let middle = low.midpoint(high);
                let found = match page.kind {
                    PageKind::Leaf => page.item(middle).ok()?.key,
                    PageKind::Branch => page.child(middle).ok()?.0,
                };
                *if found <= key { &mut low } else { &mut high } = middle;
            }
            if page.kind == PageKind::Leaf {
                let item = page.item(low).ok()?;
                return (item.key == key && item.flags != ITEM_BUCKET).then_some(item.value);
            }
            let child = usize::try_from(page.child(low).ok()?.1).ok()?;
            let mut pages = self
                .database
                .bytes
                .chunks(self.database.page_size() as usize);
            pages.nth(child).filter(|first| load(first))?;
            self.descend(low).ok()?;
        }
    }

    /// Like `next`, but continues after an error. Also returns the byte range from the start of the
    /// item's page to the end of the item's element header.
    pub(crate) fn next_despite_damage(
        &mut self,
    ) -> Option<Result<(Item, Range<usize>), DatabaseError>> {
        // One damaged key must not make the following ones seem out of order.
        self.last_key.clear();
        let item = self.step().transpose()?;
        let frame = self.stack.last()?;
        let start = frame.page.location.offset as usize;
        let end = start + PAGE_HEADER_BYTES + frame.next * super::ELEMENT_BYTES;
        Some(item.map(|item| (item, start..end)))
    }

    fn step(&mut self) -> Result<Option<Item>, DatabaseError> {
        loop {
            let Some(frame) = self.stack.last_mut() else {
                return Ok(None);
            };
            let index = frame.next;
            if index == frame.page.count {
                self.stack.pop();
                continue;
            }
            frame.next += 1;
            match frame.page.kind {
                PageKind::Leaf => return self.item(index).map(Some),
                PageKind::Branch => self.descend(index)?,
            }
        }
    }

    /// Returns item `index` of the leaf page that is on top of the traversal stack.
    fn item(&mut self, index: usize) -> Result<Item, DatabaseError> {
        let frame = self.stack.last().expect("a leaf page is on the stack");
        let element = frame.page.item(index)?;
        frame.check_key(index, &element.key)?;
        if element.key <= self.last_key {
            let problem = format!("the key of item {index} is out of order");
            return Err(frame.page.location.damaged(PAGE_HEADER_BYTES, problem));
        }
        self.last_key = element.key.clone();
        if element.flags != ITEM_BUCKET {
            return Ok(Item::Pair {
                key: element.key,
                value: element.value,
            });
        }
        Bucket::from_item(
            &self.database,
            &frame.page.location,
            element.key,
            element.value,
            element.value_offset,
        )
        .map(Item::Bucket)
    }

    /// Opens child `index` of the branch page that is on top of the traversal stack, and pushes the
    /// child onto the stack.
    fn descend(&mut self, index: usize) -> Result<(), DatabaseError> {
        let frame = self.stack.last().expect("a branch page is on the stack");
        let location = frame.page.location.clone();
        let (lower, child) = frame.page.child(index)?;
        frame.check_key(index, &lower)?;
        let upper = if index + 1 < frame.page.count {
            Some(frame.page.child(index + 1)?.0)
        } else {
            frame.upper.clone()
        };
        if upper.as_ref().is_some_and(|upper| *upper <= lower) {
            let problem = format!("the key of child {} is out of order", index + 1);
            return Err(location.damaged(PAGE_HEADER_BYTES, problem));
        }
        self.enter(child, &location, lower, upper)
    }

    fn enter(
        &mut self,
        id: u64,
        parent: &PageLocation,
        lower: Bytes,
        upper: Option<Bytes>,
    ) -> Result<(), DatabaseError> {
        if self.stack.len() == DEPTH_MAX {
            return Err(parent.damaged(0, format!("the tree is more than {DEPTH_MAX} levels deep")));
        }
        let Database { bytes, meta } = &self.database;
        let page = Page::open(bytes, meta.page_size as usize, meta.high_water, id, parent)?;
        let is_empty_root = self.stack.is_empty() && page.kind == PageKind::Leaf;
        if page.count == 0 && !is_empty_root {
            let problem = "empty page that is not the root of an empty bucket";
            return Err(page.location.damaged(10, problem));
        }
        if let Some(visited) = &mut self.visited {
            visited.claim(id, page.overflow, &page.location)?;
        }
        self.stack.push(Frame {
            page,
            next: 0,
            lower,
            upper,
        });
        Ok(())
    }
}

impl Frame {
    fn contains(&self, key: &[u8]) -> bool {
        *key >= *self.lower && self.upper.as_deref().is_none_or(|upper| key < upper)
    }

    fn check_key(&self, index: usize, key: &Bytes) -> Result<(), DatabaseError> {
        if !self.contains(key) {
            let problem =
                format!("the key of element {index} is outside the key range of its parent page");
            return Err(self.page.location.damaged(PAGE_HEADER_BYTES, problem));
        }
        Ok(())
    }
}
