//! The `check space` command, which lists the key prefixes that hold the most data.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use clap::Args;
use quorate_etcd_cli::table::size;

use crate::failure::Failure;
use crate::globals::{CallTimeout, Context, parse_int_flag};
use crate::health::{Metrics, lease_bytes};
use crate::prefixes::{self, Space};

const COLUMNS: &[&str] = &["PREFIX", "SHARE", "KEYS", "LIVE", "OLD VERSIONS", "HISTORY"];

/// Flags of `check space`.
#[derive(Debug, Args)]
pub(crate) struct PrefixSpace {
    /// [prefix]
    args: Vec<OsString>,
    /// Maximum number of prefixes to show, from 1 to 1000
    #[arg(long, default_value = "10", value_parser = parse_int_flag)]
    limit: i64,
}

impl PrefixSpace {
    pub(super) async fn run(mut self, context: &Context) -> Result<(), Failure> {
        let prefix = self.args.pop().unwrap_or_default().into_vec();
        if !self.args.is_empty() {
            return Err(Failure::arguments("check space takes at most one prefix"));
        }
        let Ok(limit @ 1..=1000) = u32::try_from(self.limit) else {
            return Err(Failure::arguments("--limit must be between 1 and 1000"));
        };
        let session = context.open(CallTimeout::FromFlag).await?;
        let is_everything = prefix.is_empty();
        let ranking = prefixes::fetch_space(&session.client, prefix, limit).await;
        let ranking = ranking.map_err(Failure::general)?;
        let cells = |space: &Space| {
            vec![
                format!("{:.1}%", ranking.percent(space)),
                space.live_keys.to_string(),
                size(space.live_bytes),
                space.history_versions.to_string(),
                size(space.history_bytes),
            ]
        };
        let mut text = ranking.table(COLUMNS, cells);
        if is_everything && let Ok(metrics) = session.client.metrics().await {
            let bytes = lease_bytes(&Metrics(&metrics)) as u64;
            // Leases are worth a mention once they are a tenth of the keys' size.
            if bytes > (ranking.total.live_bytes + ranking.total.history_bytes) / 10 {
                text += &format!(
                    "Leases take another {}; `quoratectl top` shows who holds them.\n",
                    size(bytes)
                );
            }
        }
        session.printer.report(&ranking, || text)
    }
}
