//! Maps of files that are written no more, and what the system is told of how they are read.

use std::fs::File;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use memmap2::{Advice, UncheckedAdvice};
use quorate_core::disk::Content;

use super::mappings::Mapping;
use super::truncation;

/// Only of a longer file, as no segment of the log is, a descriptor is kept to free it in steps: there may be hundreds.
const SMALL_BYTES: u64 = if cfg!(test) { 8192 } else { 128 << 20 };

/// A file that is only read, wherever it lies: a backup, or the image of a member that does not run.
#[derive(Clone, Debug)]
pub struct Mapped {
    /// There is no map of nothing.
    map: Option<Arc<Mapping>>,
    /// Dropped after the map, since a file that is mapped does not shrink.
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
    /// Maps all of it.
    pub fn new(file: &File) -> io::Result<Self> {
        let map = match file.metadata()?.len() {
            0 => None,
            _ => Some(Arc::new(Mapping::new(file)?)),
        };
        Ok(Self { map, _file: None })
    }

    /// A map that may outlast the name of its file, whose space is then freed with it: in steps, if it is large.
    pub(super) fn with_gradual_close(file: File) -> io::Result<Self> {
        let mapped = Self::new(&file)?;
        let is_large = mapped.as_ref().len() as u64 > SMALL_BYTES;
        let _file = is_large.then(|| Arc::new(GradualClose(Some(file))));
        Ok(Self { _file, ..mapped })
    }

    /// Its content.
    pub fn bytes(&self) -> Bytes {
        Bytes::from_owner(self.clone())
    }

    /// Gives back the memory of what was read; what is looked at again is read again.
    pub fn release(&self) {
        if let Some(map) = &self.map {
            // SAFETY: The map is shared and of a file that does not change: a page that was given back comes with the
            // same bytes.
            let released = unsafe { map.unchecked_advise(UncheckedAdvice::DontNeed) };
            drop(released); // It is only advice.
        }
    }

    /// Its content as the core takes it; `on_release` hears whenever that gives memory back.
    pub(super) fn into_content(self, on_release: impl Fn() + Send + Sync + 'static) -> Content {
        let released = self.clone();
        let release = move || {
            on_release();
            released.release();
        };
        Content::new(self.bytes(), release).with_prefetch(move |part| self.prefetch(part))
    }

    /// Has just this part read. For a page that it misses, the system would read all around it: half a megabyte or more.
    fn prefetch(&self, part: &[u8]) {
        if let Some(map) = &self.map
            && let Some(offset) = part.first().and_then(|first| map.element_offset(first))
        {
            let fetched = map.advise_range(Advice::WillNeed, offset, part.len());
            drop(fetched); // It is only advice.
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::OpenOptionsExt as _;
    use std::time::{Duration, Instant};

    use rand::rngs::SmallRng;
    use rand::{RngExt as _, SeedableRng as _};
    use tempfile::NamedTempFile;

    use super::*;

    /// With what it holds, which no file system compresses.
    fn random_file(length: usize) -> (NamedTempFile, Vec<u8>) {
        let mut bytes = vec![0; length];
        SmallRng::seed_from_u64(1).fill(&mut bytes[..]);
        let mut file = NamedTempFile::new().expect("there is room");
        file.write_all(&bytes).expect("there is room");
        (file, bytes)
    }

    /// How many pages of a map are in the system's cache.
    fn cached_pages(map: &[u8]) -> usize {
        let mut pages = vec![0_u8; map.len().div_ceil(4096)];
        let start = map.as_ptr().cast_mut().cast();
        // SAFETY: The call writes a byte for each page of the map, and no page is shorter than was reckoned with.
        let result = unsafe { libc::mincore(start, map.len(), pages.as_mut_ptr().cast()) };
        assert_eq!(result, 0, "{}", io::Error::last_os_error());
        pages.iter().filter(|page| *page & 1 == 1).count()
    }

    #[test]
    fn prefetch_does_not_read_ahead() {
        let (file, bytes) = random_file(4 << 20);
        let file = file.into_file();
        file.sync_all().expect("it is a file");
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).expect("it is a file");
        let mapped = Mapped::new(&file).expect("it is a file");
        let content = mapped.into_content(|| {});
        let before = cached_pages(content.bytes());
        let part = &content.bytes()[2_000_000..2_015_000];
        content.prefetch(part);
        content.prefetch(b"what lies elsewhere");
        assert!(*part == bytes[2_000_000..2_015_000]);
        let after = cached_pages(content.bytes());
        assert!(after <= before + 5, "{before} pages, then {after}");
    }

    #[test]
    fn unlinked_large_file_is_truncated_when_its_last_value_is_dropped() {
        let length = 10 * SMALL_BYTES;
        let (file, bytes) = random_file(length as usize);
        let (file, path) = file.into_parts();
        // The one kind of descriptor that does not count as a reader.
        let mut options = File::options();
        let probe = options.read(true).custom_flags(libc::O_PATH).open(&path);
        let probe = probe.expect("it is there");
        let length_now = || probe.metadata().expect("it is open").len();
        let can_shrink = truncation::has_reliable_leases(&file);
        let content = Mapped::with_gradual_close(file).expect("it is a file");
        let value = content.into_content(|| {}).bytes().slice(70_000..);
        drop(path);
        assert_eq!(length_now(), length);
        assert!(value == bytes[70_000..]);
        drop(value);
        let end = Instant::now() + Duration::from_secs(60);
        while can_shrink && length_now() > SMALL_BYTES {
            assert!(Instant::now() < end, "it is as long as it was");
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}
