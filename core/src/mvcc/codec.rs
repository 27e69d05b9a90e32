//! Dictionary compression and delta encoding of values, both with zstd.
//!
//! A value is stored either as a self-contained value (a [`Base`]), or as a delta against a `Base`.
//! A delta never refers to another delta, so reading any version of a key takes at most two
//! decompressions.

use std::cell::RefCell;
use std::fmt;
use std::io::Cursor;
use std::sync::Arc;
use std::thread::LocalKey;

use bytes::Bytes;
use zstd_safe::{CCtx, CParameter, DCtx, DDict, SafeResult};

use super::backing_file::BackingFile;

/// The default zstd level. Higher levels are slower and save almost no space.
const LEVEL: i32 = 3;
/// The shortest match that a [`Base`] encodes. zstd's default of 4 or 5 finds many accidental
/// matches in hexadecimal text, which make compression several times slower and the result larger.
/// The benchmarks' generated Pods grow by about 4%.
const MATCH_BYTES_MIN: u32 = 7;
/// The zstd level for delta-encoding a value whose size is at most [`FAST_LEVEL_BYTES_MAX`]. Larger
/// values use the default level, because zstd's match tables at this level are too small for them.
const FAST_LEVEL: i32 = 1;
const FAST_LEVEL_BYTES_MAX: usize = 64 << 10;

thread_local! {
    /// The zstd context for decompressing a [`Base`], which is a value that is stored whole and not
    /// as a delta. Each thread reuses one context, because a context needs more memory than most
    /// values do.
    static BASE_CONTEXT: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
    /// The zstd context for decompressing delta-encoded values. It is separate from `BASE_CONTEXT`,
    /// because a zstd context is slower after it switches dictionaries. With two contexts,
    /// `BASE_CONTEXT` never has to switch for a delta.
    static DELTA_CONTEXT: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// A zstd dictionary.
pub(super) struct Dictionary {
    content: Box<[u8]>,
    /// The decompression form of the dictionary. Every value that was compressed with this
    /// dictionary holds a reference to it.
    decoder: Arc<DDict<'static>>,
}

impl Dictionary {
    /// Prepares a dictionary from `content`, or returns `None` if zstd rejects it.
    pub(super) fn new(content: &[u8]) -> Option<Self> {
        Some(Self {
            content: content.into(),
            decoder: Arc::new(DDict::try_create(content)?),
        })
    }
}

/// A key's complete value (not a delta), stored separately from the other fields of the `KeyValue`.
///
/// If a `Base` is compressed, later versions of the key can be encoded as deltas against it. A
/// `Base` stays alive as long as any version refers to it, even after compaction has removed the
/// version that created it.
pub(super) enum Base {
    Compressed {
        frame: Box<[u8]>,
        value_len: usize,
        decoder: Option<Arc<DDict<'static>>>,
    },
    /// A value that is read from a memory-mapped checkpoint or WAL segment. A file-backed value is
    /// never used as the base for delta encoding.
    FileBacked {
        value: Bytes,
        source: Arc<BackingFile>,
    },
}

impl Base {
    /// Returns the compressed size of the value in bytes. Returns 0 if the value is read from a
    /// file instead of being held in memory.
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

    /// Returns the file that holds the value, if it is file-backed.
    pub(super) fn source(&self) -> Option<&BackingFile> {
        match self {
            Self::Compressed { .. } => None,
            Self::FileBacked { source, .. } => Some(source),
        }
    }

    pub(super) fn is_file_backed(&self) -> bool {
        self.source().is_some()
    }

    /// Returns whether the value is offloaded: it is incompressible, so it stays in a file
    /// permanently instead of being compressed into memory.
    pub(super) fn is_offloaded(&self) -> bool {
        self.source().is_some_and(|source| source.is_offloaded)
    }

    /// Returns whether the value is only temporarily file-backed: it is read from a file because
    /// the compressor has not processed it yet.
    pub(super) fn awaits_compression(&self) -> bool {
        self.source().is_some_and(|source| !source.is_offloaded)
    }

    /// Appends the uncompressed value to `out`, which must have enough spare capacity.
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

    /// Returns the value in decompressed form. Delta encoding and decoding need this form, because
    /// other values are stored as differences from this value.
    pub(super) fn decompressed(&self) -> DecompressedBase {
        let mut content = Vec::with_capacity(1 + self.value_len());
        // The result is used as a zstd dictionary. The leading zero makes zstd treat it as raw
        // content even if the value starts with the magic number of a trained dictionary.
        content.push(0);
        self.append_to(&mut content);
        DecompressedBase(content)
    }
}

/// The decompressed bytes of a [`Base`]. Later versions of the same key can be stored as deltas
/// against this value. A delta is compressed with zstd, using these bytes as the dictionary.
pub(super) struct DecompressedBase(Vec<u8>);

impl DecompressedBase {
    /// Decompresses a value that was delta-encoded against the value in `self`, and appends the
    /// result to `out`. `out` must have enough spare capacity.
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

/// Compresses values, either whole or as deltas against an earlier value.
#[derive(Default)]
pub(super) struct ZstdEncoder {
    /// The context for whole values, and the decoder of the dictionary that it has loaded.
    base_context: Option<(CCtx<'static>, Option<Arc<DDict<'static>>>)>,
    delta_context: CCtx<'static>,
    /// A reusable output buffer.
    buffer: Vec<u8>,
}

impl ZstdEncoder {
    pub(super) fn compress_base(&mut self, value: &[u8], dictionary: Option<&Dictionary>) -> Base {
        let decoder = dictionary.map(|dictionary| Arc::clone(&dictionary.decoder));
        let identity = |decoder: &Option<Arc<DDict<'static>>>| decoder.as_ref().map(Arc::as_ptr);
        self.base_context
            .take_if(|(_, loaded)| identity(loaded) != identity(&decoder));
        let (context, _) = self
            .base_context
            .get_or_insert_with(|| (base_context(dictionary), decoder.clone()));
        let frame = compress(&mut self.buffer, value, |out| context.compress2(out, value));
        Base::Compressed {
            frame: frame.into(),
            value_len: value.len(),
            decoder,
        }
    }

    /// Encodes `value` as a delta against `base`. The result is never empty.
    pub(super) fn compress_delta(&mut self, value: &[u8], base: &DecompressedBase) -> &[u8] {
        let level = match value.len() {
            ..=FAST_LEVEL_BYTES_MAX => FAST_LEVEL,
            _ => LEVEL,
        };
        compress(&mut self.buffer, value, |out| {
            self.delta_context
                .compress_using_dict(out, value, &base.0, level)
        })
    }
}

/// Creates a context that compresses whole values. It loads its own copy of the dictionary, because
/// a shared `CDict` would override [`MATCH_BYTES_MIN`].
fn base_context(dictionary: Option<&Dictionary>) -> CCtx<'static> {
    let mut context = CCtx::create();
    let content = dictionary.map_or(&[][..], |dictionary| &dictionary.content);
    context
        .set_parameter(CParameter::CompressionLevel(LEVEL))
        .and_then(|_| context.set_parameter(CParameter::MinMatch(MATCH_BYTES_MIN)))
        .and_then(|_| context.load_dictionary(content))
        .expect("the compression parameters are valid");
    context
}

fn compress<'a>(
    buffer: &'a mut Vec<u8>,
    value: &[u8],
    call: impl FnOnce(&mut Vec<u8>) -> SafeResult,
) -> &'a [u8] {
    buffer.clear();
    buffer.reserve(zstd_safe::compress_bound(value.len()));
    call(buffer).expect("the buffer holds `compress_bound` bytes");
    buffer
}

impl fmt::Debug for Dictionary {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Dictionary")
    }
}

impl fmt::Debug for Base {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (compressed, len) = (self.compressed_len(), self.value_len());
        write!(out, "Base({compressed} of {len})")
    }
}

impl fmt::Debug for ZstdEncoder {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("ZstdEncoder")
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns `len` pseudorandom bytes with `bits` bits of entropy each.
    pub(in crate::mvcc) fn noise(mut random: u64, bits: u32, len: usize) -> Vec<u8> {
        std::iter::repeat_with(|| {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (random >> (64 - bits)) as u8
        })
        .take(len)
        .collect()
    }

    #[test]
    fn accidental_matches_are_not_encoded() {
        let dictionary = Dictionary::new(&noise(1, 4, 100_000));
        let (mut encoder, value) = (ZstdEncoder::default(), noise(2, 4, 100_000));
        for dictionary in [None, dictionary.as_ref(), None] {
            let base = encoder.compress_base(&value, dictionary);
            assert!(base.compressed_len() < 51_000, "{base:?}");
            assert_eq!(base.decompressed().0[1..], value);
        }
    }
}
