//! Read-only memory maps of immutable files, with `madvise` hints for prefetching and releasing
//! pages.

use std::fs::File;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use memmap2::Advice;
use quorate_core::primitives::disk::Content;

use super::mappings::Mapping;
use super::pager::MappedPager;
use super::truncation;
use crate::host::sys;

/// A mapped file that is larger than this keeps its descriptor open, so that the file can be
/// truncated in steps after it is unlinked. The threshold is above the size of a WAL segment, so
/// that hundreds of mapped segments do not each hold a descriptor.
const SMALL_BYTES: u64 = if cfg!(test) { 8192 } else { 128 << 20 };

/// A read-only memory map of a file at any path, such as a backup or a stopped member's checkpoint.
#[derive(Clone, Debug)]
pub struct Mapped {
    /// `None` for an empty file, which cannot be mapped.
    map: Option<Arc<Mapping>>,
    /// A shared handle to the file. If the file has been unlinked, dropping the last clone of the
    /// handle truncates the file. Truncation is skipped while the file is still mapped, so `map`
    /// must be dropped first. This field must therefore be declared after `map`.
    _file: Option<Arc<GradualClose>>,
}

#[derive(Debug)]
struct GradualClose(Option<File>);

impl Drop for GradualClose {
    fn drop(&mut self) {
        if let Some(file) = self.0.take() {
            truncation::close_gradually(file);
        }
    }
}

impl AsRef<[u8]> for Mapped {
    fn as_ref(&self) -> &[u8] {
        self.map.as_ref().map_or(&[], |map| map)
    }
}

impl Mapped {
    /// Maps the whole file.
    pub fn new(file: &File) -> io::Result<Self> {
        let map = match file.metadata()?.len() {
            0 => None,
            _ => Some(Arc::new(Mapping::new(file)?)),
        };
        Ok(Self { map, _file: None })
    }

    /// Maps a file that might be deleted (unlinked) while it is mapped. The disk space of a deleted
    /// file is freed when the last clone of the returned `Mapped` is dropped. If the file is large,
    /// it is truncated in small steps instead of being freed all at once.
    pub(super) fn with_gradual_close(file: File) -> io::Result<Self> {
        let mapped = Self::new(&file)?;
        let is_large = mapped.as_ref().len() as u64 > SMALL_BYTES;
        let _file = is_large.then(|| Arc::new(GradualClose(Some(file))));
        Ok(Self { _file, ..mapped })
    }

    /// Returns the file's contents without copying them.
    pub fn bytes(&self) -> Bytes {
        Bytes::from_owner(self.clone())
    }

    /// Releases the resident pages of the map. They are faulted in again on the next access.
    pub fn release(&self) {
        if let Some(map) = &self.map {
            sys::release_pages(map);
        }
    }

    /// Converts this memory mapping to a [`Content`], the type through which `quorate_core` reads
    /// files. `on_release` is called whenever `quorate_core` releases the mapping's resident pages.
    pub(super) fn into_content(self, on_release: impl Fn() + Send + Sync + 'static) -> Content {
        let released = self.clone();
        let release = move || {
            on_release();
            released.release();
        };
        Content::new(self.bytes(), release)
            .with_pager(MappedPager::new(self.bytes()))
            .with_prefetch(move |part| self.prefetch(part))
    }

    /// Asks the kernel to load only `part` of the mapped file into the page cache. Without this
    /// hint, a page fault in `part` would trigger read-ahead of 512 KiB or more.
    fn prefetch(&self, part: &[u8]) {
        if let Some(map) = &self.map
            && let Some(offset) = part.first().and_then(|first| map.element_offset(first))
        {
            let fetched = map.advise_range(Advice::WillNeed, offset, part.len());
            drop(fetched); // The call is only a hint.
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::OpenOptionsExt as _;
    use std::time::{Duration, Instant};

    use rand::rngs::SmallRng;
    use rand::{RngExt as _, SeedableRng as _};
    use tempfile::NamedTempFile;

    use super::*;
    use crate::host::sys::testing::cached_pages;

    /// Returns a file of `length` incompressible bytes, and those bytes.
    fn random_file(length: usize) -> (NamedTempFile, Vec<u8>) {
        let mut bytes = vec![0; length];
        SmallRng::seed_from_u64(1).fill(&mut bytes[..]);
        let mut file = NamedTempFile::new().unwrap();
        file.write_all(&bytes).unwrap();
        (file, bytes)
    }

    #[test]
    fn prefetch_does_not_read_ahead() {
        let (file, bytes) = random_file(4 << 20);
        let file = file.into_file();
        file.sync_all().unwrap();
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        let mapped = Mapped::new(&file).unwrap();
        let content = mapped.into_content(|| {});
        let before = cached_pages(content.bytes());
        let part = &content.bytes()[2_000_000..2_015_000];
        content.prefetch(part);
        content.prefetch(b"not part of the map");
        assert!(*part == bytes[2_000_000..2_015_000]);
        let after = cached_pages(content.bytes());
        assert!(after <= before + 5, "{before} pages, then {after}");
    }

    #[test]
    fn unlinked_large_file_is_truncated_when_its_last_value_is_dropped() {
        let length = 10 * SMALL_BYTES;
        let (file, bytes) = random_file(length as usize);
        let (file, path) = file.into_parts();
        // Observe the file's length through an `O_PATH` descriptor. Any other kind of descriptor
        // would make the file count as in use, which would prevent the truncation.
        let mut options = File::options();
        let probe = options.read(true).custom_flags(libc::O_PATH).open(&path);
        let probe = probe.unwrap();
        let length_now = || probe.metadata().unwrap().len();
        let can_shrink = crate::host::platform::has_reliable_leases(&file);
        let content = Mapped::with_gradual_close(file).unwrap();
        let value = content.into_content(|| {}).bytes().slice(70_000..);
        drop(path);
        assert_eq!(length_now(), length);
        assert!(value == bytes[70_000..]);
        drop(value);
        let end = Instant::now() + Duration::from_secs(60);
        while can_shrink && length_now() > SMALL_BYTES {
            assert!(Instant::now() < end, "the file was not truncated");
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}
