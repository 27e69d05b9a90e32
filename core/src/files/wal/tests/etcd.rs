//! Compatibility tests with WAL files that etcd wrote (see `tests/data/wal/README.md`).

use std::fmt::Write as _;
use std::io::Read as _;

use prost::Message as _;
use quorate_proto::etcdserverpb;
use quorate_proto::raftpb::EntryType;

use super::*;
use crate::files::wal::record::Encoder;

const LOG_3_7: &[u8] = include_bytes!("../../../../tests/data/wal/etcd-3.7.1.wal.gz");
const DUMP_3_7: &[u8] = include_bytes!("../../../../tests/data/wal/etcd-3.7.1.dump.gz");
const LOG_3_5: &[u8] = include_bytes!("../../../../tests/data/wal/etcd-3.5.1.wal.gz");
const DUMP_3_5: &[u8] = include_bytes!("../../../../tests/data/wal/etcd-3.5.1.dump.gz");

fn gunzip(compressed: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    flate2::read::GzDecoder::new(compressed)
        .read_to_end(&mut bytes)
        .unwrap();
    bytes
}

/// Formats a record as `etcd-dump-logs -raw` does, apart from whitespace.
fn format_record(content: &RecordBody) -> String {
    match content {
        RecordBody::Crc(crc) => format!("CRC: {crc}"),
        RecordBody::Metadata(metadata) => {
            let metadata = etcdserverpb::Metadata::decode(metadata.clone()).unwrap();
            format!(
                "Metadata: NodeID:{} ClusterID:{}",
                metadata.node_id, metadata.cluster_id
            )
        }
        RecordBody::Snapshot(snapshot) => {
            format!("Snapshot: index:{} term:{}", snapshot.index, snapshot.term)
        }
        RecordBody::State(state) => {
            format!(
                "HardState: term:{} vote:{} commit:{}",
                state.term, state.vote, state.commit
            )
        }
        RecordBody::Entry(entry) => {
            let mut text = format!("Entry: Term:{} Index:{}", entry.term, entry.index);
            if entry.kind().unwrap() == EntryType::EntryConfChange {
                text += " Type:EntryConfChange";
            }
            if !entry.payload().is_empty() {
                let _ = write!(text, " Data:\"{}\"", quoted(&entry.payload()));
            }
            text
        }
    }
}

fn quoted(bytes: &[u8]) -> String {
    let quote = |&byte: &u8| match byte {
        b'\n' => "\\n".to_owned(),
        b'\r' => "\\r".to_owned(),
        b'\t' => "\\t".to_owned(),
        b'"' => "\\\"".to_owned(),
        b'\\' => "\\\\".to_owned(),
        32..127 => char::from(byte).to_string(),
        _ => format!("\\{byte:03o}"),
    };
    bytes.iter().map(quote).collect()
}

/// Decompresses gzipped `etcd-dump-logs` output and returns its normalized lines. Some etcd
/// versions omit fields whose value is zero, so this function adds the omitted fields.
fn dump_lines(compressed: &[u8]) -> Vec<String> {
    let text = String::from_utf8(gunzip(compressed)).unwrap();
    let lines = text.lines().take_while(|line| !line.starts_with("EOF"));
    let normalize = |line: &str| match line.split_once(':') {
        Some(("Entry", _)) => line.trim_end().to_owned(),
        Some(("Snapshot", _)) => "Snapshot: index:0 term:0".to_owned(),
        Some(("HardState", rest)) if !rest.contains("vote") => format!("HardState:{rest}")
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
            .replace(" commit", " vote:0 commit"),
        _ => line.split_whitespace().collect::<Vec<_>>().join(" "),
    };
    lines.map(normalize).collect()
}

#[test]
fn decoded_records_match_etcd_dump_logs() {
    for (log, dump) in [(LOG_3_7, DUMP_3_7), (LOG_3_5, DUMP_3_5)] {
        let contents = decode_all(&gunzip(log)).unwrap();
        let lines: Vec<_> = contents.iter().map(format_record).collect();
        assert!(lines.len() > 50);
        assert_eq!(lines, dump_lines(dump));
    }
}

#[test]
fn etcd_records_are_reencoded_byte_for_byte() {
    for log in [LOG_3_7, LOG_3_5] {
        let bytes = gunzip(log);
        let mut encoder = Encoder::new(0);
        for content in decode_all(&bytes).unwrap() {
            match content {
                RecordBody::Crc(_) => encoder.crc_record(),
                RecordBody::Metadata(metadata) => encoder.metadata(&metadata),
                RecordBody::Snapshot(at) => encoder.snapshot(&snapshot(at.index, at.term)),
                RecordBody::State(state) => encoder.hard_state(&state),
                RecordBody::Entry(entry) => encoder.entry(&entry),
            }
        }
        assert_eq!(
            encoder.frames(),
            &bytes[..frame::content_end(&bytes).next_multiple_of(8)]
        );
    }
}

#[test]
fn etcd_wal_can_be_recovered_and_appended_to() {
    for (log, member, last) in [
        (LOG_3_7, 0x0628_170c_800d_bcee, 296),
        (LOG_3_5, 0x8dda_b735_34be_950c, 26),
    ] {
        let bytes = gunzip(log);
        let disk = TestDisk::default();
        disk.put(FIRST_SEGMENT, &bytes);
        disk.put("member/wal/0.tmp", &[0; 100]);
        let entry_of = |record| match record {
            RecordBody::Entry(entry) => Some(entry),
            _ => None,
        };
        let records = decode_all(&bytes).unwrap().into_iter();
        let entries: Vec<_> = records.filter_map(entry_of).collect();
        let mut recovered = reopen(&disk, 1 << 20).unwrap();
        assert_eq!(recovered.metadata.member, MemberId(member));
        assert_eq!((recovered.entries, recovered.repair), (entries, None));
        assert_eq!(recovered.wal.last_index(), Index(last));
        assert_eq!(
            disk.list("member/wal").unwrap().len(),
            1,
            "etcd's preallocated segment is removed"
        );
        append(
            &mut recovered.wal,
            &[entry(9, last + 1, b"ours")],
            Some(state(9, last)),
        );
        recovered.wal.sync().unwrap();
        assert_eq!(
            reopen(&disk, 1 << 20).unwrap().entries.last(),
            Some(&entry(9, last + 1, b"ours"))
        );
    }
}
