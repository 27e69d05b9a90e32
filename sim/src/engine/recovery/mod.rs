//! Runs the offline tools and recovery procedures on copies of the members' disks. The cluster
//! itself is not affected.

pub(super) mod drills;
pub(super) mod offline;
pub(super) mod recover;
pub(super) mod solo;
