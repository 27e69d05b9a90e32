//! Aliases that keep the public names of earlier releases working.
//!
//! Each module here is glob-imported by the public module of the same name. Code in this workspace
//! uses only the current names. `ci/semver.sh` checks that no released name is missing.

#[rustfmt::skip]
pub(crate) mod root {
    #[doc(hidden)] pub use crate::snapshot_path as image_path;
    #[cfg(feature = "storage")]
    #[doc(hidden)] pub use crate::BackupTarget as Place;
    #[doc(hidden)] pub use crate::BackupTargetError as PlaceError;
    #[doc(hidden)] pub use crate::RestoreError as Refusal;
    #[doc(hidden)] pub use crate::RestorePoint as Target;
    #[doc(hidden)] pub use crate::ClockReading as Now;
}

#[rustfmt::skip]
impl crate::Cluster {
    #[doc(hidden)] pub fn outlived(&self, now: crate::Moment, retention: std::time::Duration) -> Vec<&crate::Object> { self.expired_objects(now, retention) }
}

#[rustfmt::skip]
impl crate::Timeline {
    #[doc(hidden)] pub fn after(&self, index: u64) -> (Vec<&crate::Object>, Option<u64>) { self.segments_after(index) }
    #[doc(hidden)] pub fn begin(cluster: u64, member: u64, now: crate::Moment) -> String { Self::new_path(cluster, member, now) }
}

#[cfg(feature = "storage")]
#[rustfmt::skip]
impl crate::BackupTarget {
    #[doc(hidden)] pub fn begin(&self, path: &str, bytes: u64) -> Result<crate::Upload, crate::BackupTargetError> { self.start_upload(path, bytes) }
    #[doc(hidden)] pub fn folder(&self) -> Option<&std::path::Path> { self.directory() }
    #[doc(hidden)] pub fn sweep(&self, cluster: u64) -> Result<(), crate::BackupTargetError> { self.remove_stale_uploads(cluster) }
}
