//! Checks that the cluster makes progress: while a minority is faulty (`majority`), for each
//! request (`contract`), and after the faults end (`healing`).

pub(super) mod contract;
pub(super) mod healing;
pub(super) mod majority;
