//! Fetches and ranks the load and the space of key prefixes, for the commands and the console.

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use quorate_etcd_cli::table::{draw, size};
use quorate_net::client::{Client, ClientError};
use quorate_net::diagnostics::{PrefixLoadRequest, PrefixRow, PrefixSpaceRequest};
pub(crate) use quorate_net::diagnostics::{PrefixReport, Space};
use quorate_net::member_report::{MemberReport, MemberReportRequest};
use serde::Serialize;
use tonic::Code;

use crate::failure::describe_cause;

/// More rows are requested than shown, so that sums across members are accurate.
const REQUESTED_ROWS: u32 = 200;
/// The default number of prefixes in a ranking.
pub(crate) const ROWS: u32 = 10;
const SUBPREFIXES_MAX: usize = 3;

/// The heaviest prefixes, in descending order.
#[derive(Debug, Serialize)]
pub(crate) struct Ranking<T> {
    pub(crate) prefixes: Vec<Prefix<T>>,
    /// Includes the prefixes that are not listed.
    pub(crate) total: T,
    /// Whether the server omitted prefixes that the user may not read.
    restricted: bool,
    /// Whether the rows are only lower bounds.
    approximate: bool,
}

#[derive(Debug, Serialize)]
pub(crate) struct Prefix<T> {
    /// The prefix for display. It is untrusted input, so escape it before printing it.
    pub(crate) name: String,
    /// The exact prefix, in Base64 like all keys in JSON output.
    prefix: String,
    /// The Kubernetes resource, as kubectl names it.
    #[serde(skip_serializing_if = "String::is_empty")]
    resource: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    namespace: String,
    #[serde(flatten)]
    pub(crate) usage: T,
    /// The heaviest parts of this prefix, which `usage` includes.
    pub(crate) subprefixes: Vec<Self>,
}

/// The load on a prefix, per second.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Rates {
    pub(crate) reads: f64,
    pub(crate) writes: f64,
    pub(crate) read_keys: f64,
    pub(crate) read_bytes: f64,
    pub(crate) written_bytes: f64,
}

/// A quantity by which prefixes are ranked.
pub(crate) trait Usage: Default {
    fn add(&mut self, row: &PrefixRow, report: &PrefixReport);
    fn weight(&self) -> f64;
}

/// Fetches the load of the requests that one member has received.
pub(crate) async fn fetch_load(member: &Client) -> Result<PrefixReport, String> {
    let request = PrefixLoadRequest {
        limit: REQUESTED_ROWS,
    };
    member.inner().call(request).await.map_err(explain)
}

/// Fetches one member's settings, prefix quotas, hot keys, and holders of watches and leases.
pub(crate) async fn fetch_report(member: &Client) -> Result<MemberReport, String> {
    let report = member.inner().call(MemberReportRequest {}).await;
    report.map_err(|error| match error.code() {
        Code::Unimplemented => {
            "this needs a direct connection to Quorate 0.1.3 or later".to_owned()
        }
        _ => explain(error),
    })
}

/// Measures the keys under `prefix`. The member scans all their versions, so do not poll this.
pub(crate) async fn fetch_space(
    client: &Client,
    prefix: Vec<u8>,
    rows: u32,
) -> Result<Ranking<Space>, String> {
    let request = PrefixSpaceRequest {
        limit: rows.max(REQUESTED_ROWS),
        prefix,
    };
    let report = client.inner().call(request).await.map_err(explain)?;
    Ok(Ranking::new(&[&report], rows))
}

fn explain(error: quorate_client::Error) -> String {
    let error = ClientError::from(error);
    match error.code() {
        Code::Unimplemented => {
            "the server does not report prefixes; this needs a direct connection to Quorate 0.1.2 \
             or later"
                .to_owned()
        }
        Code::PermissionDenied => {
            "permission denied: this user may not read the whole prefix".to_owned()
        }
        Code::DeadlineExceeded => "the request timed out; raise --command-timeout".to_owned(),
        _ => describe_cause(&error),
    }
}

impl<T: Usage> Ranking<T> {
    /// Adds up `reports`, and keeps the `rows` heaviest prefixes.
    pub(crate) fn new(reports: &[&PrefixReport], rows: u32) -> Self {
        let mut parents = sum::<T>(reports, |it| &it.prefixes);
        // A user may be allowed to read a subprefix but not its parent.
        let mut prefixes = Vec::new();
        for (key, child) in sum(reports, |it| &it.subprefixes) {
            if parents.contains_key(key) {
                continue;
            }
            let parent = parents
                .iter_mut()
                .rfind(|(it, _)| !it.is_empty() && key.starts_with(it));
            match parent {
                Some((_, parent)) => parent.subprefixes.push(child),
                None => prefixes.push(child),
            }
        }
        prefixes.extend(parents.into_values());
        keep_heaviest(&mut prefixes, rows as usize);
        let mut total = T::default();
        for report in reports {
            if let Some(row) = &report.total {
                total.add(row, report);
            }
        }
        Self {
            prefixes,
            total,
            restricted: reports.iter().any(|it| it.restricted),
            approximate: reports.iter().any(|it| it.approximate),
        }
    }

    /// Renders a table with indented subprefixes and a total. `cells` fills the other columns.
    pub(crate) fn table(&self, columns: &[&str], cells: impl Fn(&T) -> Vec<String>) -> String {
        let mut rows = Vec::new();
        for prefix in &self.prefixes {
            rows.push((prefix.name.escape_debug().to_string(), &prefix.usage));
            for child in &prefix.subprefixes {
                rows.push((format!("  {}", child.name.escape_debug()), &child.usage));
            }
        }
        rows.push(("(total)".to_owned(), &self.total));
        // Padding aligns the names on the left.
        let width = rows
            .iter()
            .map(|it| it.0.chars().count())
            .max()
            .unwrap_or(0);
        let rows = rows
            .into_iter()
            .map(|(name, usage)| [vec![format!("{name:width$}")], cells(usage)].concat());
        let mut text = draw(columns, &rows.collect::<Vec<_>>());
        if self.restricted {
            text += "Only the prefixes that this user may read are listed.\n";
        }
        if self.approximate {
            text += "There are too many prefixes to count exactly, so the rows are lower bounds.\n";
        }
        text
    }
}

impl Ranking<Space> {
    /// Returns the percentage of all data that `space` is.
    pub(crate) fn percent(&self, space: &Space) -> f64 {
        100.0 * space.weight() / self.total.weight().max(1.0)
    }

    /// Describes the largest prefix in one line, which is not escaped.
    pub(crate) fn summary(&self) -> String {
        let largest = self.prefixes.first().map(|it| {
            let it = it.narrowed(Space::weight);
            format!(
                "{} holds {:.0}% of the data: {} live, {} of history",
                it.name,
                self.percent(&it.usage),
                size(it.usage.live_bytes),
                size(it.usage.history_bytes)
            )
        });
        let hidden = "prefixes that this user may not read are hidden";
        match (largest, self.restricted) {
            (Some(largest), false) => largest,
            (Some(largest), true) => format!("{largest}; {hidden}"),
            (None, true) => hidden.to_owned(),
            (None, false) => "the store has no keys".to_owned(),
        }
    }
}

impl<T: Usage> Prefix<T> {
    fn new(row: &PrefixRow) -> Self {
        Self {
            name: match str::from_utf8(&row.prefix) {
                Ok("") => "(no common prefix)".to_owned(),
                Ok(text) => text.to_owned(),
                Err(_) => row.prefix.escape_ascii().to_string(),
            },
            prefix: BASE64_STANDARD.encode(&row.prefix),
            resource: match row.group.as_str() {
                "" => row.resource.clone(),
                group => format!("{}.{group}", row.resource),
            },
            namespace: row.namespace.clone(),
            usage: T::default(),
            subprefixes: Vec::new(),
        }
    }

    /// Returns the subprefix that accounts for nearly all of `measure`, or else this prefix.
    pub(crate) fn narrowed(&self, measure: impl Fn(&T) -> f64) -> &Self {
        let is_dominant = |it: &&Self| measure(&it.usage) >= 0.8 * measure(&self.usage);
        self.subprefixes.iter().find(is_dominant).unwrap_or(self)
    }
}

impl Usage for Rates {
    fn add(&mut self, row: &PrefixRow, report: &PrefixReport) {
        let load = row.load.unwrap_or_default();
        let rate = |count: u64| count as f64 * 1e3 / report.window_ms.max(1) as f64;
        self.reads += rate(load.reads);
        self.writes += rate(load.writes);
        self.read_keys += rate(load.read_keys);
        self.read_bytes += rate(load.read_bytes);
        self.written_bytes += rate(load.written_bytes);
    }

    /// The weights are those by which the server selects its rows.
    fn weight(&self) -> f64 {
        let requests = 2048.0 * self.reads + 4096.0 * self.writes;
        requests + 128.0 * self.read_keys + self.read_bytes + self.written_bytes
    }
}

impl Usage for Space {
    /// All members hold the same data, so their reports do not add up.
    fn add(&mut self, row: &PrefixRow, _: &PrefixReport) {
        *self = row.space.unwrap_or_default();
    }

    fn weight(&self) -> f64 {
        self.live_bytes as f64 + self.history_bytes as f64
    }
}

fn sum<'a, T: Usage>(
    reports: &[&'a PrefixReport],
    rows: fn(&PrefixReport) -> &[PrefixRow],
) -> BTreeMap<&'a [u8], Prefix<T>> {
    let mut sums = BTreeMap::new();
    for &report in reports {
        for row in rows(report) {
            let entry = sums.entry(row.prefix.as_slice());
            entry
                .or_insert_with(|| Prefix::<T>::new(row))
                .usage
                .add(row, report);
        }
    }
    sums
}

fn keep_heaviest<T: Usage>(prefixes: &mut Vec<Prefix<T>>, count: usize) {
    prefixes.sort_by(|a, b| b.usage.weight().total_cmp(&a.usage.weight()));
    prefixes.truncate(count);
    for prefix in prefixes {
        keep_heaviest(&mut prefix.subprefixes, SUBPREFIXES_MAX);
    }
}
