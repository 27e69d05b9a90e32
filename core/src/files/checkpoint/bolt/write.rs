//! A bulk loader that builds a bbolt file bottom-up from sorted keys, in one pass and in bounded
//! memory.
//!
//! Memory holds only the page being filled on each tree level, [`BUFFER_BYTES`] of finished pages,
//! and the overflow pages of an oversized item. The meta pages are written last, so an incomplete
//! file starts with zeros and no reader accepts it.

use bytes::Bytes;

use super::locate::BlockSums;
use super::stamp::{Freshness, write_stamp};
use super::{
    BUCKET_HEADER_BYTES, ELEMENT_BYTES, FLAG_BRANCH, FLAG_FREELIST, FLAG_LEAF, FLAG_META,
    FileChecksum, ITEM_BUCKET, Meta,
};
use super::{PAGE_HEADER_BYTES, PAGE_SIZE, TXID};
use crate::primitives::disk::{Content, DiskError, DiskErrorKind, DiskFile};

/// Finished pages are buffered, and are written to the file once the buffer reaches this size.
const BUFFER_BYTES: usize = 1 << 20;

/// A leaf is padded by at most one part in this many, so that the file's size follows the data's.
const PADDING_DIVISOR: usize = 64;

/// The part of a page that [`Packing::Loose`] fills.
const LOOSE_FILL_BYTES: usize = PAGE_SIZE * 9 / 10;

/// The maximum size of a bucket that bbolt stores inline in its parent's page.
const INLINE_BYTES_MAX: usize = PAGE_SIZE / 4;

/// The page ID of the empty freelist. The tree pages follow it.
const FREELIST_PAGE: u64 = 2;

/// The rule that decides where a page ends. Every reader accepts both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Packing {
    /// A leaf grows into overflow pages until it nearly fills the last one. A value of any size
    /// then takes little more space than its length.
    Tight,
    /// The layout of version 0.1.1, which salvage must reproduce to verify such a file. Values of
    /// just over half a page take a whole page each.
    Loose,
}

/// Writes a bbolt file. Buckets must be added in name order, and their pairs in key order.
#[derive(Debug)]
pub struct Writer<F> {
    pages: PageWriter<F>,
    root: Tree,
    /// The name and tree of the bucket that is being written.
    bucket: Option<(Vec<u8>, Tree)>,
    hash: u32,
    pairs: u64,
}

/// A summary of a finished bbolt file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// The file size in bytes.
    pub bytes: u64,
    /// One CRC-32C over the names, keys and values of all buckets. `etcdutl snapshot status` shows
    /// the same hash.
    pub hash: u32,
    /// The number of key-value pairs in all buckets.
    pub pairs: u64,
}

impl<F: DiskFile> Writer<F> {
    /// Starts a database in `file`, which must be empty.
    pub fn new(file: F) -> Result<Self, DiskError> {
        assert_eq!(file.length(), 0, "the output file must be empty");
        let mut pages = PageWriter {
            file,
            buffer: Vec::new(),
            buffer_page: FREELIST_PAGE,
            next_page: FREELIST_PAGE,
            sum: BlockSums::new(),
            packing: Packing::Tight,
        };
        pages.append(&Node::new(FLAG_FREELIST))?;
        Ok(Self {
            pages,
            root: Tree::new(0),
            bucket: None,
            hash: 0,
            pairs: 0,
        })
    }

    pub(crate) fn with_packing(mut self, packing: Packing) -> Self {
        self.pages.packing = packing;
        self
    }

    /// Finishes the current bucket and starts a new one. `name` must sort after the previous name.
    pub fn bucket(&mut self, name: &[u8]) -> Result<(), DiskError> {
        check_key(name)?;
        self.end_bucket()?;
        let tree = Tree::new(crc32c::crc32c_append(self.hash, name));
        self.bucket = Some((name.to_vec(), tree));
        Ok(())
    }

    /// Adds a pair to the current bucket. `key` must sort after the previous key.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), DiskError> {
        check_key(key)?;
        let (_, tree) = self.bucket.as_mut().expect("a bucket is started first");
        self.pairs += 1;
        tree.put(&mut self.pages, 0, key, value)
    }

    /// Writes the remaining pages and the meta pages, and returns the file without syncing it.
    pub fn finish(mut self) -> Result<(F, Written), DiskError> {
        self.end_bucket()?;
        let root = self.root.finish(&mut self.pages)?;
        let written = Written {
            bytes: self.pages.next_page * PAGE_SIZE as u64,
            hash: self.hash,
            pairs: self.pairs,
        };
        Ok((self.pages.finish(root)?, written))
    }

    /// Like [`Self::finish`], but also records the file's freshness.
    pub(crate) fn finish_with(self, freshness: Freshness) -> Result<(F, Written), DiskError> {
        let (mut file, written) = self.finish()?;
        write_stamp(&mut file, TXID, freshness)?;
        Ok((file, written))
    }

    fn end_bucket(&mut self) -> Result<(), DiskError> {
        let Some((name, tree)) = self.bucket.take() else {
            return Ok(());
        };
        self.hash = tree.hash();
        let mut value = vec![0; BUCKET_HEADER_BYTES];
        if tree.is_inline() {
            tree.leaf.encode(0, 0, &mut value);
        } else {
            let root = tree.finish(&mut self.pages)?;
            value[..8].copy_from_slice(&root.to_le_bytes());
        }
        self.root.put(&mut self.pages, ITEM_BUCKET, &name, &value)
    }
}

/// Rejects an empty key with an error rather than a panic, because some bbolt keys (user and role
/// names) come from client requests.
///
/// Keys longer than bbolt's limit, [`KEY_BYTES_MAX`](super::KEY_BYTES_MAX), are allowed, because
/// the format can hold them. Replaying an older WAL may produce such a key, and rejecting it would
/// make every later checkpoint fail.
fn check_key(key: &[u8]) -> Result<(), DiskError> {
    if key.is_empty() {
        return Err(DiskError {
            operation: "write",
            path: "database file".to_owned(),
            kind: DiskErrorKind::Failed,
            message: "empty key".to_owned(),
        });
    }
    Ok(())
}

/// The B+tree of one bucket, built bottom-up.
#[derive(Debug)]
struct Tree {
    leaf: Node,
    /// The branch page being filled on each level above the leaves.
    branches: Vec<Node>,
    /// [`Written::hash`] of everything before `leaf`. It grows by a page at a time, which is much
    /// faster than by a key or value at a time.
    hash_before_leaf: u32,
}

impl Tree {
    fn new(hash_before_leaf: u32) -> Self {
        Self {
            leaf: Node::new(FLAG_LEAF),
            branches: Vec::new(),
            hash_before_leaf,
        }
    }

    fn hash(&self) -> u32 {
        crc32c::crc32c_append(self.hash_before_leaf, &self.leaf.content)
    }

    fn is_inline(&self) -> bool {
        self.branches.is_empty() && self.leaf.size() <= INLINE_BYTES_MAX
    }

    fn put<F: DiskFile>(
        &mut self,
        pages: &mut PageWriter<F>,
        flags: u32,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), DiskError> {
        assert!(self.leaf.last_key() < key, "keys come in order");
        let is_finished = self
            .leaf
            .ends_before(key.len() + value.len(), pages.packing);
        if self.leaf.elements.len() >= 2 && is_finished {
            let page = pages.append(&self.leaf)?;
            let first = self.leaf.first_key().to_vec();
            self.hash_before_leaf = self.hash();
            self.leaf.clear();
            self.add_child(pages, 0, &first, page)?;
        }
        self.leaf.push(u64::from(flags), key, value);
        Ok(())
    }

    /// Adds the finished `page`, whose first key is `key`, as a child of the branch page that is
    /// being filled on `level`. Level 0 is just above the leaves.
    fn add_child<F: DiskFile>(
        &mut self,
        pages: &mut PageWriter<F>,
        level: usize,
        key: &[u8],
        page: u64,
    ) -> Result<(), DiskError> {
        if level == self.branches.len() {
            self.branches.push(Node::new(FLAG_BRANCH));
        }
        let branch = &mut self.branches[level];
        if branch.elements.len() >= 3 && branch.ends_before(key.len(), pages.packing) {
            // The branch page is full. Carry its last child over to the next branch page, so that
            // the next page cannot end up with only one child.
            let (moved_key, moved_page) = branch.pop();
            let full = pages.append(branch)?;
            let first = branch.first_key().to_vec();
            branch.clear();
            branch.push(moved_page, &moved_key, &[]);
            branch.push(page, key, &[]);
            return self.add_child(pages, level + 1, &first, full);
        }
        branch.push(page, key, &[]);
        Ok(())
    }

    /// Writes the partially filled pages and returns the root's page ID.
    fn finish<F: DiskFile>(mut self, pages: &mut PageWriter<F>) -> Result<u64, DiskError> {
        let mut page = pages.append(&self.leaf)?;
        let mut first = self.leaf.first_key().to_vec();
        let mut level = 0;
        while level < self.branches.len() {
            self.add_child(pages, level, &first, page)?;
            let branch = &self.branches[level];
            page = pages.append(branch)?;
            first = branch.first_key().to_vec();
            level += 1;
        }
        Ok(page)
    }
}

/// A page that is being filled.
#[derive(Debug)]
struct Node {
    flags: u16,
    elements: Vec<Element>,
    /// The concatenated keys and values.
    content: Vec<u8>,
    /// The last key of the previous page on this level, or empty if there is none.
    previous_key: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
struct Element {
    /// The item flags in a leaf page, or the child's page ID in a branch page.
    flags_or_child: u64,
    key_length: usize,
    value_length: usize,
}

impl Node {
    fn new(flags: u16) -> Self {
        Self {
            flags,
            elements: Vec::new(),
            content: Vec::new(),
            previous_key: Vec::new(),
        }
    }

    fn size(&self) -> usize {
        PAGE_HEADER_BYTES + self.elements.len() * ELEMENT_BYTES + self.content.len()
    }

    /// Returns whether an item with `content_bytes` belongs in the next page.
    fn ends_before(&self, content_bytes: usize, packing: Packing) -> bool {
        let (size, item) = (self.size(), ELEMENT_BYTES + content_bytes);
        let padding = size.next_multiple_of(PAGE_SIZE) - size;
        match packing {
            Packing::Tight => item > padding && padding <= size / PADDING_DIVISOR,
            Packing::Loose => size + item > LOOSE_FILL_BYTES,
        }
    }

    fn first_key(&self) -> &[u8] {
        self.elements
            .first()
            .map_or(&[], |element| &self.content[..element.key_length])
    }

    /// Returns the last key added to this level of the tree, or an empty slice if there is none.
    fn last_key(&self) -> &[u8] {
        let Some(last) = self.elements.last() else {
            return &self.previous_key;
        };
        let start = self.content.len() - last.value_length - last.key_length;
        &self.content[start..start + last.key_length]
    }

    fn push(&mut self, flags_or_child: u64, key: &[u8], value: &[u8]) {
        self.elements.push(Element {
            flags_or_child,
            key_length: key.len(),
            value_length: value.len(),
        });
        self.content.extend_from_slice(key);
        self.content.extend_from_slice(value);
    }

    /// Removes the last child of a branch page, and returns its key and page ID.
    fn pop(&mut self) -> (Vec<u8>, u64) {
        let last = self.elements.pop().expect("the branch page is not empty");
        let key = self.content.split_off(self.content.len() - last.key_length);
        (key, last.flags_or_child)
    }

    fn clear(&mut self) {
        self.previous_key = self.last_key().to_vec();
        self.elements.clear();
        self.content.clear();
        // Free the capacity that a very large value may have allocated.
        self.content.shrink_to(BUFFER_BYTES);
    }

    /// Appends the encoded page to `out`, without trailing padding.
    fn encode(&self, id: u64, overflow: u32, out: &mut Vec<u8>) {
        let count =
            u16::try_from(self.elements.len()).expect("a page has fewer than 65536 elements");
        out.extend_from_slice(&id.to_le_bytes());
        out.extend_from_slice(&self.flags.to_le_bytes());
        out.extend_from_slice(&count.to_le_bytes());
        out.extend_from_slice(&overflow.to_le_bytes());
        let length = |bytes: usize| {
            u32::try_from(bytes).expect("values are below 2 GiB, and a page holds few large ones")
        };
        let mut content_at = 0;
        for (index, element) in self.elements.iter().enumerate() {
            let position =
                length((self.elements.len() - index) * ELEMENT_BYTES + content_at).to_le_bytes();
            let key_length = length(element.key_length).to_le_bytes();
            if self.flags == FLAG_LEAF {
                let flags = u32::try_from(element.flags_or_child).expect("leaf flags fit in a u32");
                let value_length = length(element.value_length).to_le_bytes();
                let fields = [flags.to_le_bytes(), position, key_length, value_length];
                out.extend_from_slice(fields.as_flattened());
            } else {
                out.extend_from_slice(&position);
                out.extend_from_slice(&key_length);
                out.extend_from_slice(&element.flags_or_child.to_le_bytes());
            }
            content_at += element.key_length + element.value_length;
        }
        out.extend_from_slice(&self.content);
    }
}

/// Allocates page IDs and writes pages sequentially through a buffer.
#[derive(Debug)]
struct PageWriter<F> {
    file: F,
    /// Finished pages that have not been written to the file yet.
    buffer: Vec<u8>,
    /// The ID of the first page in `buffer`.
    buffer_page: u64,
    /// The next page ID to allocate.
    next_page: u64,
    /// The running CRC-32 of all pages written to the file so far.
    sum: BlockSums,
    packing: Packing,
}

impl<F: DiskFile> PageWriter<F> {
    fn append(&mut self, node: &Node) -> Result<u64, DiskError> {
        let id = self.next_page;
        let pages = node.size().div_ceil(PAGE_SIZE);
        let overflow = u32::try_from(pages - 1).expect("values are below 2 GiB");
        let end = self.buffer.len() + pages * PAGE_SIZE;
        node.encode(id, overflow, &mut self.buffer);
        self.buffer.resize(end, 0);
        self.next_page += pages as u64;
        if self.buffer.len() >= BUFFER_BYTES {
            self.write_buffer()?;
        }
        Ok(id)
    }

    fn write_buffer(&mut self) -> Result<(), DiskError> {
        self.file
            .write_at(self.buffer_page * PAGE_SIZE as u64, &self.buffer)?;
        self.sum.update(&self.buffer);
        self.buffer_page = self.next_page;
        self.buffer.clear();
        self.buffer.shrink_to(2 * BUFFER_BYTES);
        Ok(())
    }

    fn finish(mut self, root: u64) -> Result<F, DiskError> {
        self.write_buffer()?;
        let meta = |txid| Meta {
            page_size: PAGE_SIZE as u32,
            root,
            freelist: FREELIST_PAGE,
            high_water: self.next_page,
            txid,
        };
        let checksum = FileChecksum {
            sum: self.sum.sum(),
        };
        let mut meta_pages = Vec::with_capacity(2 * PAGE_SIZE);
        for (page, txid) in [(0, TXID), (1, TXID - 1)] {
            Node::new(FLAG_META).encode(page, 0, &mut meta_pages);
            meta_pages.extend_from_slice(&meta(txid).encode());
            meta_pages.extend_from_slice(&checksum.encode());
            if page == 0 {
                meta_pages.extend_from_slice(&self.sum.encode());
            }
            meta_pages.resize((page as usize + 1) * PAGE_SIZE, 0);
        }
        self.file.write_at(0, &meta_pages)?;
        Ok(self.file)
    }
}

/// An in-memory [`DiskFile`]. It holds a database that does not need to be on disk, because the
/// database is only sent elsewhere or used in a test.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryFile(pub Vec<u8>);

impl DiskFile for MemoryFile {
    fn length(&self) -> u64 {
        self.0.len() as u64
    }

    fn read(&self) -> Result<Bytes, DiskError> {
        Ok(Bytes::copy_from_slice(&self.0))
    }

    fn content(&self) -> Result<Content, DiskError> {
        self.read().map(Content::from)
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let start = usize::try_from(offset).expect("the offset fits in usize");
        let end = start + bytes.len();
        if self.0.len() < end {
            self.0.resize(end, 0);
        }
        self.0[start..end].copy_from_slice(bytes);
        Ok(())
    }

    fn truncate(&mut self, length: u64) -> Result<(), DiskError> {
        self.0.resize(
            usize::try_from(length).expect("the length fits in usize"),
            0,
        );
        Ok(())
    }

    fn sync(&mut self) -> Result<(), DiskError> {
        Ok(())
    }
}
