//! Tests that simulate many seeds.

mod crash_points;
mod disaster;
mod embedded;
mod embedded_checks;
mod history_scale;
mod record;
mod scenarios;
mod seeds;
mod shrink;
mod suites;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
