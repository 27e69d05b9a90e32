//! Checks the consistency of a bbolt file, with the rules of `bbolt check`:
//!
//! - Each page below the high water mark appears exactly once, as either reachable or free.
//! - Keys are sorted.
//! - Page types are valid.

use super::page::{PageLocation, to_usize, u16_at, u32_at, u64_at};
use super::read::{Bucket, Database, Item};
use super::{FLAG_FREELIST, NO_FREELIST, PAGE_HEADER_BYTES};
use crate::files::checkpoint::DatabaseError;

/// The maximum depth of nested buckets, so that a malicious file cannot overflow the stack. etcd
/// does not nest buckets.
const NESTING_MAX: usize = 32;

/// Page usage statistics of a bbolt file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pages {
    /// The number of meta, freelist and tree pages, including overflow pages.
    pub used: u64,
    /// The number of free pages.
    pub free: u64,
    /// The number of key-value pairs in all buckets.
    pub pairs: u64,
}

/// A bitset of page IDs.
#[derive(Debug)]
pub(super) struct PageSet {
    bits: Vec<u64>,
    count: u64,
}

impl PageSet {
    fn new(high_water: u64) -> Self {
        let words = to_usize(high_water.div_ceil(64));
        Self {
            bits: vec![0; words],
            count: 0,
        }
    }

    /// Marks page `id` and the following `overflow` pages as used. Fails if any of these pages is
    /// already marked. The caller must have checked that their IDs are below bbolt's high water
    /// mark, because the set has no bits for higher IDs.
    pub(super) fn claim(
        &mut self,
        id: u64,
        overflow: u64,
        location: &PageLocation,
    ) -> Result<(), DatabaseError> {
        for page in id..=id + overflow {
            let word = &mut self.bits[to_usize(page / 64)];
            let bit = 1 << (page % 64);
            if *word & bit != 0 {
                return Err(location.damaged(0, format!("page {page} is used twice")));
            }
            *word |= bit;
            self.count += 1;
        }
        Ok(())
    }
}

impl Database {
    /// Checks the whole file for consistency, and returns its page usage or the first violation.
    pub fn check(&self) -> Result<Pages, DatabaseError> {
        let meta = &self.meta;
        let mut pages = PageSet::new(meta.high_water);
        pages.claim(0, 1, &PageLocation::new(0, 0))?;
        let freelist = if meta.freelist == NO_FREELIST {
            None
        } else {
            Some(self.free_pages(&mut pages)?)
        };
        let mut pairs = 0;
        pages = check_bucket(&self.root(), pages, 0, &mut pairs)?;
        let used = pages.count;
        let usage = Pages {
            used,
            free: meta.high_water - used,
            pairs,
        };
        let Some(free) = freelist else {
            // Without a stored freelist, bbolt treats every unreachable page as free.
            return Ok(usage);
        };
        let location = self.page_location(meta.freelist);
        for page in free {
            if !(2..meta.high_water).contains(&page) {
                let problem = format!("free page {page} is outside the file");
                return Err(location.damaged(PAGE_HEADER_BYTES, problem));
            }
            pages.claim(page, 0, &location)?;
        }
        if pages.count != meta.high_water {
            let lost = meta.high_water - pages.count;
            let problem = format!("{lost} pages are neither reachable nor free");
            return Err(location.damaged(PAGE_HEADER_BYTES, problem));
        }
        Ok(usage)
    }

    /// Returns the page IDs in the stored freelist, and marks the freelist's own pages as used.
    fn free_pages(&self, pages: &mut PageSet) -> Result<Vec<u64>, DatabaseError> {
        let id = self.meta.freelist;
        let location = self.page_location(id);
        let size = self.meta.page_size as usize;
        let start = to_usize(location.offset);
        let header = &self.bytes[start..start + PAGE_HEADER_BYTES];
        if u64_at(header, 0) != id || u16_at(header, 8) != FLAG_FREELIST {
            return Err(location.damaged(0, "expected a freelist page"));
        }
        let overflow = u64::from(u32_at(header, 12));
        if overflow >= self.meta.high_water - id {
            return Err(location.damaged(12, "the freelist extends past the high water mark"));
        }
        pages.claim(id, overflow, &location)?;
        let length = (to_usize(overflow) + 1) * size;
        let content = &self.bytes[start + PAGE_HEADER_BYTES..start + length];
        let (count, list) = match u16_at(header, 10) {
            u16::MAX => (u64_at(content, 0), &content[8..]),
            count => (u64::from(count), content),
        };
        if count > (list.len() / 8) as u64 {
            let problem = format!("{count} free pages do not fit into the freelist");
            return Err(location.damaged(PAGE_HEADER_BYTES, problem));
        }
        let (ids, _) = list.as_chunks::<8>();
        let ids = ids.iter().take(to_usize(count));
        Ok(ids.map(|id| u64::from_le_bytes(*id)).collect())
    }

    fn page_location(&self, page: u64) -> PageLocation {
        PageLocation::new(page, page * u64::from(self.meta.page_size))
    }
}

fn check_bucket(
    bucket: &Bucket,
    pages: PageSet,
    depth: usize,
    pairs: &mut u64,
) -> Result<PageSet, DatabaseError> {
    let mut items = bucket.items_with_tracking(Some(pages))?;
    while let Some(item) = items.next() {
        match item? {
            Item::Pair { .. } => *pairs += 1,
            Item::Bucket(inner) => {
                if depth == NESTING_MAX {
                    return Err(
                        inner.damaged(format!("buckets nested more than {NESTING_MAX} deep"))
                    );
                }
                let pages = items.visited.take().expect("pages are tracked");
                items.visited = Some(check_bucket(&inner, pages, depth + 1, pairs)?);
            }
        }
    }
    Ok(items.visited.take().expect("pages are tracked"))
}
