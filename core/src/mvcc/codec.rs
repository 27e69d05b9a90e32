//! The two ways in which a value becomes shorter, both by zstd: with a dictionary, which makes it a [`Base`], and as its
//! difference from a base.
//!
//! A difference always leads to a base, never to another difference: any version of a key opens in two steps.

use std::cell::RefCell;
use std::fmt;
use std::io::Cursor;
use std::sync::Arc;
use std::thread::LocalKey;

use bytes::Bytes;
use zstd_safe::{CCtx, CDict, DCtx, DDict, SafeResult};

use super::backing_file::BackingFile;

/// Compressing harder than this takes longer and gains next to nothing.
const LEVEL: i32 = 3;
/// Enough to find what two short values share. Its tables are too small for longer ones.
const FAST_LEVEL: i32 = 1;
const FAST_LEVEL_BYTES_MAX: usize = 64 << 10;

thread_local! {
    /// A context is larger than most values: it is made once a thread.
    static BASE_CONTEXT: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
    /// Another one, since zstd takes a slower way whenever a context comes back to a dictionary.
    static DELTA_CONTEXT: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// What many values have in common, by which each of them becomes shorter.
pub(super) struct Dictionary {
    encoder: CDict<'static>,
    /// Lives as long as any base that needs it.
    decoder: Arc<DDict<'static>>,
}

impl Dictionary {
    /// `None` if zstd can make nothing of this content.
    pub(super) fn new(content: &[u8]) -> Option<Self> {
        Some(Self {
            encoder: CDict::try_create(content, LEVEL)?,
            decoder: Arc::new(DDict::try_create(content)?),
        })
    }
}

/// A whole value. It lives as long as any row that is told by it, whether or not its own row is compacted.
pub(super) enum Base {
    Compressed {
        frame: Box<[u8]>,
        value_len: usize,
        decoder: Option<Arc<DDict<'static>>>,
    },
    /// In a file. No difference leads to such a one.
    FileBacked {
        value: Bytes,
        source: Arc<BackingFile>,
    },
}

impl Base {
    /// The memory that the value takes.
    pub(super) fn compressed_len(&self) -> usize {
        match self {
            Self::Compressed { frame, .. } => frame.len(),
            Self::FileBacked { .. } => 0,
        }
    }

    pub(super) fn value_len(&self) -> usize {
        match self {
            Self::Compressed { value_len, .. } => *value_len,
            Self::FileBacked { value, .. } => value.len(),
        }
    }

    /// The file that the value is borrowed from, if it is.
    pub(super) fn source(&self) -> Option<&BackingFile> {
        match self {
            Self::Compressed { .. } => None,
            Self::FileBacked { source, .. } => Some(source),
        }
    }

    pub(super) fn is_file_backed(&self) -> bool {
        self.source().is_some()
    }

    /// Whether it is borrowed because it does not compress.
    pub(super) fn is_offloaded(&self) -> bool {
        self.source().is_some_and(|source| source.is_offloaded)
    }

    /// Whether it is borrowed until a packer comes to it.
    pub(super) fn awaits_compression(&self) -> bool {
        self.source().is_some_and(|source| !source.is_offloaded)
    }

    /// Appends the value; `out` has room for it.
    pub(super) fn append_to(&self, out: &mut Vec<u8>) {
        match self {
            Self::Compressed { frame, decoder, .. } => {
                decompress(&BASE_CONTEXT, out, |context, rest| match decoder {
                    Some(decoder) => context.decompress_using_ddict(rest, frame, decoder),
                    None => context.decompress(rest, frame),
                });
            }
            Self::FileBacked { value, .. } => out.extend_from_slice(value),
        }
    }

    /// The value, to make and apply differences with.
    pub(super) fn decompressed(&self) -> DecompressedBase {
        let mut content = Vec::with_capacity(1 + self.value_len());
        // Whatever a user's value begins with, zstd must not take it for a dictionary in its own format.
        content.push(0);
        self.append_to(&mut content);
        DecompressedBase(content)
    }
}

/// The value of a base.
pub(super) struct DecompressedBase(Vec<u8>);

impl DecompressedBase {
    /// Appends the value that differs from this one so; `out` has room for it.
    pub(super) fn append_with_delta(&self, delta: &[u8], out: &mut Vec<u8>) {
        decompress(&DELTA_CONTEXT, out, |context, rest| {
            context.decompress_using_dict(rest, delta, &self.0)
        });
    }
}

fn decompress(
    context: &'static LocalKey<RefCell<DCtx<'static>>>,
    out: &mut Vec<u8>,
    call: impl FnOnce(&mut DCtx<'static>, &mut Cursor<&mut Vec<u8>>) -> SafeResult,
) {
    let end = out.len() as u64;
    let mut rest = Cursor::new(out);
    rest.set_position(end);
    let result = context.with_borrow_mut(|context| call(context, &mut rest));
    result.expect("cannot decompress a stored value");
}

/// Makes bases and differences.
#[derive(Default)]
pub(super) struct ZstdEncoder {
    context: CCtx<'static>,
    /// Room for a compressed value.
    buffer: Vec<u8>,
}

impl ZstdEncoder {
    pub(super) fn compress_base(&mut self, value: &[u8], dictionary: Option<&Dictionary>) -> Base {
        let compressed = self.compress(value, |context, buffer| match dictionary {
            Some(dictionary) => context.compress_using_cdict(buffer, value, &dictionary.encoder),
            None => context.compress(buffer, value, LEVEL),
        });
        Base::Compressed {
            frame: compressed.into(),
            value_len: value.len(),
            decoder: dictionary.map(|dictionary| Arc::clone(&dictionary.decoder)),
        }
    }

    /// How a value differs from a base; never empty.
    pub(super) fn compress_delta(&mut self, value: &[u8], base: &DecompressedBase) -> &[u8] {
        let level = match value.len() {
            ..=FAST_LEVEL_BYTES_MAX => FAST_LEVEL,
            _ => LEVEL,
        };
        self.compress(value, |context, buffer| {
            context.compress_using_dict(buffer, value, &base.0, level)
        })
    }

    fn compress(
        &mut self,
        value: &[u8],
        call: impl FnOnce(&mut CCtx<'static>, &mut Vec<u8>) -> SafeResult,
    ) -> &[u8] {
        self.buffer.clear();
        self.buffer.reserve(zstd_safe::compress_bound(value.len()));
        call(&mut self.context, &mut self.buffer).expect("there is room for any value");
        &self.buffer
    }
}

impl fmt::Debug for Dictionary {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Dictionary")
    }
}

impl fmt::Debug for Base {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "Base({} of {})",
            self.compressed_len(),
            self.value_len()
        )
    }
}

impl fmt::Debug for ZstdEncoder {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Compressor")
    }
}
