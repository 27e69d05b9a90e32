//! `backup export`: writes the keys of an earlier state to stdout, where `quoratectl undo` reads
//! them.
//!
//! The output is a `ResponseHeader` with the cluster ID and the revision, and then a `KeyValue` for
//! each key, in key order. Each protobuf message follows its length, a big-endian 32-bit integer.
//! The output is complete only if the exit code is 0.

use std::io::{self, BufWriter, IsTerminal as _, Write};

use prost::Message;
use quorate_core::mvcc::View;
use quorate_etcd_cli::cobra::{Arguments, Flag};
use quorate_etcd_cli::internal::KeyFilter;
use quorate_proto::etcdserverpb as pb;

use super::rebuild::rebuild;
use super::{
    BackupSource, CLUSTER, REVISION, TIME, TIMELINE, block_on, plan, print_warnings, restore_point,
};
use crate::failure::Failure;
use crate::key_argument::{self, PREFIX, QUOTED};
use crate::output::write_error;

pub(crate) const FLAGS: &[Flag] = &[CLUSTER, PREFIX, QUOTED, REVISION, TIME, TIMELINE];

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
    let (cluster_id, rebuilt) = block_on(async {
        let source = BackupSource::open(arguments).await?;
        let cluster = source.cluster(arguments)?;
        let plan = plan(cluster, target, arguments)?;
        super::encryption::check_is_latest(&source.storage, cluster, target, arguments)?;
        let rebuilt = rebuild(&source.storage, plan, &std::env::temp_dir()).await?;
        Ok((cluster.cluster(), rebuilt))
    })?;
    print_warnings(&rebuilt.warnings);
    let header = pb::ResponseHeader {
        cluster_id,
        revision: rebuilt.replay.revision().0,
        ..pb::ResponseHeader::default()
    };
    let mut out = BufWriter::new(io::stdout().lock());
    write_message(&mut out, &header)?;
    write_keys(&mut out, &rebuilt.replay.view(), &filter)?;
    out.flush().map_err(write_error)
}

fn write_keys(out: &mut impl Write, view: &View, filter: &KeyFilter) -> Result<(), Failure> {
    let mut request = pb::RangeRequest {
        key: filter.key.clone().max(vec![0]).into(),
        range_end: vec![0].into(),
        limit: PAGE_KEYS,
        ..pb::RangeRequest::default()
    };
    loop {
        let page = view.list_range_uncounted(&request);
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
