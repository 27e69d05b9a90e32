//! `backup list`: prints each timeline with the range of times and revisions that it can restore. A
//! timeline is the backup of one Raft log: full snapshots and the log segments that follow them.

use std::collections::BTreeSet;

use quorate_backup::{Moment, Object, Summary, Timeline};
use quorate_etcd_cli::cobra::{Arguments, Flag};
use quorate_etcd_cli::table::{draw, size};
use serde_json::json;

use super::{BackupSource, CLUSTER, block_on};
use crate::failure::Failure;
use crate::output::{self, Format};

pub(crate) const FLAGS: &[Flag] = &[CLUSTER];

const COLUMNS: [&str; 10] = [
    "CLUSTER",
    "FROM",
    "TO",
    "REVISIONS",
    "SNAPSHOTS",
    "LOG SEGMENTS",
    "SIZE",
    "REMARK",
    "TIMELINE",
    "KEYS",
];

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let format = Format::parse(arguments.text("write-out"))?;
    let source = block_on(BackupSource::open(arguments))?;
    let clusters: Vec<_> = match arguments.text("cluster") {
        "" => source.clusters.iter().collect(),
        _ => vec![source.cluster(arguments)?],
    };
    let rows = clusters.iter().flat_map(|cluster| {
        let timelines = cluster.timelines().iter();
        timelines.filter_map(|summary| Row::new(cluster.cluster(), summary))
    });
    match format {
        Format::Simple | Format::Table => {
            let rows: Vec<_> = rows.collect();
            let is_encrypted = rows.iter().any(|row| !row.key_ids().is_empty());
            let columns = COLUMNS.len() - usize::from(!is_encrypted);
            let rows = rows.iter().map(|row| row.cells()[..columns].to_vec());
            output::write(&draw(&COLUMNS[..columns], &rows.collect::<Vec<_>>()));
        }
        Format::Json => {
            let rows: Vec<_> = rows.map(|row| row.json()).collect();
            output::write(&format!("{}\n", json!(rows)));
        }
        Format::Fields => {
            return Err(Failure::unsupported_format("fields"));
        }
    }
    Ok(())
}

/// One row of the output. It describes one timeline: the snapshots and log segments that back up
/// one Raft log.
struct Row<'a> {
    cluster: u64,
    name: &'a str,
    timeline: &'a Timeline,
    /// The earliest restorable revision and its time, or `None` until the first snapshot is
    /// uploaded.
    from: Option<(i64, Moment)>,
    to: (i64, Moment),
    remark: String,
}

impl<'a> Row<'a> {
    /// Creates the row for one timeline, which is the backup of one Raft log. Returns `None` if the
    /// timeline has no snapshots or log segments left, and consists only of a leader's record of
    /// its upload progress.
    fn new(cluster: u64, summary: &'a Summary) -> Option<Self> {
        let (from, to) = (summary.earliest(), summary.latest()?);
        let remark = match (from, summary.missing()) {
            (None, _) => "no full snapshot yet".to_owned(),
            (Some(_), Some(missing)) => format!("gap in the Raft log at entry {missing}"),
            (Some(_), None) if summary.is_clone => "used only with --timeline".to_owned(),
            (Some(_), None) => String::new(),
        };
        Some(Self {
            cluster,
            name: summary.name(),
            timeline: &summary.timeline,
            from,
            to,
            remark,
        })
    }

    fn objects(&self) -> impl Iterator<Item = &'a Object> + use<'a> {
        self.timeline
            .snapshots
            .iter()
            .chain(&self.timeline.segments)
    }

    fn key_ids(&self) -> Vec<&str> {
        let ids: BTreeSet<_> = self.objects().filter_map(Object::key_id).collect();
        ids.into_iter().collect()
    }

    fn unencrypted_count(&self) -> usize {
        self.objects().filter(|it| it.key_id().is_none()).count()
    }

    fn cells(&self) -> Vec<String> {
        let mut keys = self.key_ids();
        keys.extend((self.unencrypted_count() > 0).then_some("unencrypted"));
        let (first, from) = self.from.map_or_else(Default::default, |(revision, time)| {
            (revision.to_string(), time.to_string())
        });
        vec![
            format!("{:x}", self.cluster),
            from,
            self.to.1.to_string(),
            format!("{first} - {}", self.to.0),
            self.timeline.snapshots.len().to_string(),
            self.timeline.segments.len().to_string(),
            size(self.timeline.bytes()),
            self.remark.clone(),
            self.name.to_owned(),
            keys.join(", "),
        ]
    }

    fn json(&self) -> serde_json::Value {
        json!({
            "cluster": format!("{:x}", self.cluster),
            "timeline": self.name,
            "path": self.timeline.path,
            "fromTime": self.from.map(|(_, time)| time.to_string()),
            "fromRevision": self.from.map(|(revision, _)| revision),
            "toTime": self.to.1.to_string(),
            "toRevision": self.to.0,
            "images": self.timeline.snapshots.len(),
            "logParts": self.timeline.segments.len(),
            "bytes": self.timeline.bytes(),
            "remark": self.remark,
            "keys": self.key_ids(),
            "unencryptedObjects": self.unencrypted_count(),
        })
    }
}
