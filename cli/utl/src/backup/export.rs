//! `backup export`: writes the keys of an earlier state to stdout, where `quoratectl undo` reads
//! them.
//!
//! The output is an [`ExportHeader`], and then a `KeyValue` for each key, in key order. Each
//! protobuf message follows its length, a big-endian 32-bit integer. The output is complete only if the exit code is 0.

use std::io::{self, BufWriter, IsTerminal as _, Write};

use prost::Message;
use quorate_backup::RestorePoint;
use quorate_core::maintenance::offline::Replay;
use quorate_core::store::mvcc::View;
use quorate_etcd_cli::cobra::{Arguments, Flag};
use quorate_etcd_cli::keys::KeyFilter;
use quorate_net::export::ExportHeader;
use quorate_proto::etcdserverpb as pb;

use super::rebuild::rebuild;
use super::{
    BackupSource, CLUSTER, REVISION, TIME, TIMELINE, block_on, coverage, load_snapshot_file,
    named_timeline, print_warnings, restore_point, timeline_of,
};
use crate::failure::Failure;
use crate::key_argument::{self, PREFIX, QUOTED};
use crate::output::write_error;
use crate::snapshot_file::{self, ALLOW_STALE_DB};

pub(crate) const FLAGS: &[Flag] = &[
    ALLOW_STALE_DB,
    CLUSTER,
    PREFIX,
    QUOTED,
    REVISION,
    TIME,
    TIMELINE,
];

/// Few enough that a page of the largest values takes less than 100 MB.
const PAGE_KEYS: i64 = 64;

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let filter = key_argument::parse(arguments)?;
    let target = restore_point(arguments)?;
    if io::stdout().is_terminal() {
        return Err(Failure::arguments(
            "the output is binary; to see values, run `quorateutl history --values`",
        ));
    }
    let (header, replay) = if snapshot_file::is_given(arguments) {
        read_snapshot(arguments, target)?
    } else {
        block_on(read_backup(arguments, target))?
    };
    let mut out = BufWriter::new(io::stdout().lock());
    write_message(&mut out, &header)?;
    write_keys(&mut out, &replay.view(), &filter, header.revision)?;
    out.flush().map_err(write_error)
}

async fn read_backup(
    arguments: &Arguments,
    target: RestorePoint,
) -> Result<(ExportHeader, Replay), Failure> {
    let source = BackupSource::open_at(arguments, target).await?;
    let (cluster, plan) = source.plan(target, arguments).await?;
    super::encryption::check_is_latest(&source.storage, cluster, target, arguments)?;
    let timeline = timeline_of(cluster, &plan);
    if named_timeline(arguments).is_none() && cluster.is_superseded(timeline) {
        return Err(Failure::general(format!(
            "the newest timeline does not have that state, or not yet. An earlier one has it, but \
             a restore or a recovery may have discarded its writes. To use it anyway, add \
             --timeline {}",
            timeline.name()
        )));
    }
    let rebuilt = rebuild(&source.storage, plan, &std::env::temp_dir()).await?;
    coverage::check(timeline, target)?;
    print_warnings(&rebuilt.warnings);
    let header = ExportHeader {
        cluster_id: cluster.cluster(),
        revision: rebuilt.replay.revision().0,
        last_revision: timeline.latest().map_or(0, |(revision, _)| revision),
        member_ids: Vec::new(),
    };
    Ok((header, rebuilt.replay))
}

/// A snapshot also has the history that its cluster had not compacted.
fn read_snapshot(
    arguments: &Arguments,
    target: RestorePoint,
) -> Result<(ExportHeader, Replay), Failure> {
    let replay = load_snapshot_file(arguments, arguments.is_set("allow-stale-db"))?;
    let (first, last) = (replay.compacted().0.max(1), replay.revision().0);
    let revision = match target {
        RestorePoint::Revision(revision) => revision,
        _ => last,
    };
    if !(first..=last).contains(&revision) {
        return Err(Failure::general(format!(
            "the snapshot has only revisions {first} to {last}; omit --revision to use the last"
        )));
    }
    let header = ExportHeader {
        cluster_id: 0,
        revision,
        last_revision: last,
        member_ids: replay.members().iter().map(|it| it.id.0).collect(),
    };
    Ok((header, replay))
}

fn write_keys(
    out: &mut impl Write,
    view: &View,
    filter: &KeyFilter,
    revision: i64,
) -> Result<(), Failure> {
    let mut request = pb::RangeRequest {
        key: filter.key.clone().max(vec![0]).into(),
        range_end: vec![0].into(),
        limit: PAGE_KEYS,
        revision,
        ..pb::RangeRequest::default()
    };
    loop {
        let page = view.list_uncounted(&request);
        let page = page.and_then(|page| page.decode_all());
        let page = page.map_err(Failure::general)?;
        for kv in page.kvs.iter().take_while(|kv| filter.contains(&kv.key)) {
            write_message(out, kv)?;
        }
        match page.kvs.last() {
            Some(last) if page.more && filter.contains(&last.key) => {
                request.key = [&last.key[..], &[0]].concat().into();
            }
            _ => return Ok(()),
        }
    }
}

fn write_message(out: &mut impl Write, message: &impl Message) -> Result<(), Failure> {
    let length = u32::try_from(message.encoded_len()).map_err(Failure::general)?;
    out.write_all(&length.to_be_bytes()).map_err(write_error)?;
    out.write_all(&message.encode_to_vec()).map_err(write_error)
}
