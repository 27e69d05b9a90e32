//! Converts between the size of a member's data and the size of the volume that it needs.

use super::reserve_bytes;
use crate::files::wal;

/// Each byte of data needs 2.2 bytes of space: 2 for the old and the new checkpoint, 0.1 for the
/// pacing margin, and 0.1 for the WAL between checkpoints.
const SPACE_PER_DATA_BYTE: Ratio = Ratio::new(11, 5);
/// On a small volume, a segment takes 1/16 of the capacity (see [`wal::segment_bytes`]). All other
/// files then get 15/16 next to one segment, and 7/8 next to two.
const VOLUME_PER_BYTE_WITH_ONE_SEGMENT: Ratio = Ratio::new(16, 15);
const VOLUME_PER_BYTE_WITH_TWO_SEGMENTS: Ratio = Ratio::new(8, 7);

/// Returns the largest data size whose checkpoints fit in `space_bytes`. That space excludes the
/// reserve and the WAL's active and next segments.
pub(super) fn data_limit_bytes(space_bytes: i64) -> i64 {
    SPACE_PER_DATA_BYTE.divide_rounding_toward_zero(space_bytes)
}

/// Returns the smallest volume on which a member can keep checkpointing `data_bytes`.
pub fn volume_bytes_min(data_bytes: u64) -> u64 {
    let without_segments_bytes = without_segments_bytes(data_bytes);
    let volume_bytes =
        VOLUME_PER_BYTE_WITH_TWO_SEGMENTS.multiply_rounding_up(without_segments_bytes);
    let segment_bytes = wal::segment_bytes(segment_bytes_max(), volume_bytes);
    // The active segment and the next one.
    without_segments_bytes + 2 * segment_bytes
}

/// Returns the smallest volume on which a member can take over from etcd. etcd's `db` file, of
/// `file_bytes`, and its last WAL segment stay until the first checkpoint has replaced them.
pub fn migration_bytes_min(data_bytes: u64, file_bytes: u64, is_wal_on_volume: bool) -> u64 {
    // etcd's file takes the place of the old checkpoint, but can be larger.
    let file_excess_bytes = file_bytes.saturating_sub(data_bytes);
    let without_wal_bytes = without_segments_bytes(data_bytes).saturating_add(file_excess_bytes);
    if !is_wal_on_volume {
        return without_wal_bytes;
    }
    let with_etcd_segment_bytes = without_wal_bytes.saturating_add(segment_bytes_max());
    let volume_bytes =
        VOLUME_PER_BYTE_WITH_ONE_SEGMENT.multiply_rounding_up(with_etcd_segment_bytes);
    let next_segment_bytes = wal::segment_bytes(segment_bytes_max(), volume_bytes);
    with_etcd_segment_bytes.saturating_add(next_segment_bytes)
}

/// Returns the space that `data_bytes` needs, apart from the WAL's active and next segments.
fn without_segments_bytes(data_bytes: u64) -> u64 {
    let for_data_bytes = SPACE_PER_DATA_BYTE.multiply_rounding_up(data_bytes);
    for_data_bytes.saturating_add(reserve_bytes(segment_bytes_max()) as u64)
}

fn segment_bytes_max() -> u64 {
    wal::Options::default().segment_bytes
}

/// A factor in integer arithmetic. Both operations divide first, so that large sizes do not
/// overflow.
#[derive(Clone, Copy)]
struct Ratio {
    numerator: u32,
    denominator: u32,
}

impl Ratio {
    const fn new(numerator: u32, denominator: u32) -> Self {
        Self {
            numerator,
            denominator,
        }
    }

    fn multiply_rounding_up(self, bytes: u64) -> u64 {
        let parts = bytes.div_ceil(u64::from(self.denominator));
        parts.saturating_mul(u64::from(self.numerator))
    }

    fn divide_rounding_toward_zero(self, bytes: i64) -> i64 {
        bytes / i64::from(self.numerator) * i64::from(self.denominator)
    }
}
