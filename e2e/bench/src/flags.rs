//! Flags that several subcommands share, and parsers for flag values.

use std::path::PathBuf;

use clap::Args;
use clap::builder::RangedU64ValueParser;

#[derive(Args)]
pub(crate) struct Binaries {
    /// Server binary to start. It must accept etcd's flags.
    #[arg(long)]
    pub(crate) server: PathBuf,
    /// Baseline server binary, such as etcd, to put through the same steps.
    #[arg(long)]
    pub(crate) beside: Option<PathBuf>,
}

impl Binaries {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &PathBuf> {
        std::iter::once(&self.server).chain(&self.beside)
    }
}

#[derive(Args)]
pub(crate) struct ComparisonPaths {
    /// Path to the quorate binary.
    #[arg(long, default_value = "target/release/quorate")]
    pub(crate) ours: PathBuf,
    /// Path to the etcd binary.
    #[arg(long)]
    pub(crate) etcd: PathBuf,
    /// Directory for the results: a Markdown table, JSON and any SVG chart.
    #[arg(long, default_value = "target/bench")]
    pub(crate) output: PathBuf,
    /// Parent directory for the servers' data. Put it on the disk that you want to measure.
    #[arg(long)]
    pub(crate) directory: Option<PathBuf>,
}

/// Accepts an integer of at least 1.
pub(crate) fn positive<T: TryFrom<u64>>() -> RangedU64ValueParser<T> {
    RangedU64ValueParser::from(1..)
}
