//! Aliases that keep the public names of earlier releases working.
//!
//! Each module here is glob-imported by the public module of the same name. Code in this workspace
//! uses only the current names.
//!
//! Rust ignores `#[deprecated]` on a `pub use`. The aliases that remain in that form need it: a
//! type alias cannot name a trait or a module, call a tuple constructor, or import enum variants.

#[rustfmt::skip]
pub(crate) mod root {
    #[doc(hidden)] #[deprecated = "use `snapshot_path`"] pub fn image_path(timeline: &str, index: u64, revision: i64, time: crate::Moment) -> String { crate::snapshot_path(timeline, index, revision, time) }
    #[cfg(feature = "storage")]
    #[doc(hidden)] #[deprecated = "use `BackupTarget`"] pub type Place = crate::BackupTarget;
    #[doc(hidden)] #[deprecated = "use `BackupTargetError`"] pub type PlaceError = crate::BackupTargetError;
    #[doc(hidden)] pub use crate::RestoreError as Refusal;
    #[doc(hidden)] pub use crate::RestorePoint as Target;
    #[doc(hidden)] #[deprecated = "use `ClockReading`"] pub type Now = crate::ClockReading;
}

#[rustfmt::skip]
impl crate::Cluster {
    #[doc(hidden)] #[deprecated = "use `expired_objects`"] pub fn outlived(&self, now: crate::Moment, retention: std::time::Duration) -> Vec<&crate::Object> { self.expired_objects(now, retention) }
}

#[rustfmt::skip]
impl crate::Timeline {
    #[doc(hidden)] #[deprecated = "use `segments_after`"] pub fn after(&self, index: u64) -> (Vec<&crate::Object>, Option<u64>) { self.segments_after(index) }
    #[doc(hidden)] #[deprecated = "use `new_path`"] pub fn begin(cluster: u64, member: u64, now: crate::Moment) -> String { Self::new_path(cluster, member, now) }
}

#[cfg(feature = "storage")]
#[rustfmt::skip]
impl crate::BackupTarget {
    #[doc(hidden)] #[deprecated = "use `start_upload`"] pub fn begin(&self, path: &str, bytes: u64) -> Result<crate::Upload, crate::BackupTargetError> { self.start_upload(path, bytes) }
    #[doc(hidden)] #[deprecated = "use `directory`"] pub fn folder(&self) -> Option<&std::path::Path> { self.directory() }
    #[doc(hidden)] #[deprecated = "use `remove_stale_uploads`"] pub fn sweep(&self, cluster: u64) -> Result<(), crate::BackupTargetError> { self.remove_stale_uploads(cluster) }
}
