//! Checks that the cluster makes progress: while a minority is faulty (`majority`), for each
//! request (`contract`), and after the faults end (`healing`).

pub(crate) mod contract;
pub(crate) mod healing;
pub(crate) mod majority;
