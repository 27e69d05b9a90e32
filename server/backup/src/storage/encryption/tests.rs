//! Tests of an encrypted backup target in a directory.

use std::collections::HashSet;
use std::fs;
use std::path::PathBuf;

use age_core::format::Stanza;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;

use super::*;
use crate::head::Head;
use crate::{BackupTarget, ObjectStore, segment_path, snapshot_path};

const OLD: &str = "AGE-SECRET-KEY-1K6SVFTC77FCT052M45J7JK43J3KH0J2M0Y7EF5QMZVD5UHCCU9FSKM0AQD";
const OLD_PUBLIC: &str = "age1mk0ygfrgqk39jekcpvnleyeuktj83zxmvrw8mnhn5jpn47gqyy3qrg3ukw";
const NEW: &str = "AGE-SECRET-KEY-PQ-1U8YQWYRNHF94DSPHZVNSJ0A8QC99PZ6F5SYX4752P6SPSS7AZ59QXLF90X";
const IDS: [&str; 2] = ["3qrg3ukw", "9qyjygky"];

const CLUSTER: &str = "0000000000000007";
const TIMELINE: &str = "0000000000000007/20260101T000000.000Z-1";

struct Fixture(TempDir);

impl Fixture {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn file(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn open(&self, keys: &[&str]) -> BackupTarget {
        let target = BackupTarget::open(self.0.path().to_str().unwrap()).unwrap();
        if keys.is_empty() {
            return target;
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, keys.join("\n")).unwrap();
        target.with_key_file(file.path().to_str().unwrap()).unwrap()
    }

    /// Uploads an object that ends with its checksum, and returns its stored path.
    async fn put(&self, keys: &[&str], path: &str) -> String {
        let target = self.open(keys);
        target.put(path, content(100)).await.unwrap();
        target.encryption.stored_path(path).into_owned()
    }
}

fn content(bytes: usize) -> Bytes {
    let mut content: Vec<_> = (0..bytes - 32).map(|at| (at % 251) as u8).collect();
    content.extend(Sha256::digest(&content));
    content.into()
}

fn snapshot(index: u64) -> String {
    snapshot_path(TIMELINE, index, 1, Moment(index as i64))
}

fn segment(first: u64, last: u64) -> String {
    segment_path(TIMELINE, first, last, 1, Moment(last as i64))
}

fn head(term: u64) -> Head {
    Head {
        timeline: TIMELINE.to_owned(),
        term,
        ..Head::default()
    }
}

/// Asserts that `target` lists exactly these stored paths.
async fn assert_lists(target: &BackupTarget, expected: &[&String]) {
    let listed = target.list(CLUSTER).await.unwrap();
    let mut listed: Vec<_> = listed.iter().map(|it| &it.0).collect();
    let mut expected = expected.to_vec();
    listed.sort();
    expected.sort();
    assert_eq!(listed, expected);
}

/// Reads an object both whole and as a stream, which must give the same result.
async fn read(target: &BackupTarget, path: &str) -> Result<Bytes, BackupTargetError> {
    let mut streamed = Vec::new();
    let fetched = target.fetch(path, |chunk| {
        streamed.extend_from_slice(chunk);
        Ok::<_, BackupTargetError>(())
    });
    let fetched = fetched.await.map(|()| streamed.into());
    assert!(fetched == target.read(path).await, "{path}");
    fetched
}

#[tokio::test]
async fn objects_round_trip_at_chunk_boundaries_and_have_the_announced_size() {
    let fixture = Fixture::new();
    let sizes = [32, 65_535, 65_536, 65_537, 256 << 10, (1 << 20) + 1];
    for (size, key) in sizes.into_iter().zip([OLD, NEW].into_iter().cycle()) {
        let (target, path, content) = (fixture.open(&[key]), snapshot(size as u64), content(size));
        let mut upload = target.start_upload(&path, size as u64).unwrap();
        let encryptor = upload.encryptor.as_ref().unwrap();
        let (stored, announced) = (encryptor.path.clone(), encryptor.bytes);
        for chunk in content.chunks(50_000) {
            upload.write(content.slice_ref(chunk)).await.unwrap();
        }
        upload.finish().await.unwrap();
        assert_eq!(fixture.file(&stored).metadata().unwrap().len(), announced);
        assert!(target.contains(&path).await.unwrap());
        assert!(read(&target, &stored).await.unwrap() == content, "{size}");
    }
}

#[tokio::test]
async fn a_snapshot_with_a_wrong_checksum_is_not_uploaded() {
    let fixture = Fixture::new();
    let target = fixture.open(&[OLD]);
    let error = target.put(&snapshot(1), vec![0; 100].into()).await;
    assert!(error.unwrap_err().problem.contains("SHA-256"));
    assert_lists(&target, &[]).await;
}

#[tokio::test]
async fn changed_truncated_or_extended_objects_are_rejected() {
    let fixture = Fixture::new();
    let (target, path) = (fixture.open(&[OLD]), segment(1, 2));
    target.put(&path, content(2 << 16)).await.unwrap();
    let path = target.encryption.stored_path(&path);
    let whole = fs::read(fixture.file(&path)).unwrap();
    let (length, chunk) = (whole.len(), (1 << 16) + 16);
    let header = length - 2 * chunk;
    let mut cases = vec![
        [&whole[..], b"x"].concat(),
        [&whole[..header], &whole[header + chunk..]].concat(),
        // A header without an end, which age would parse in quadratic time.
        [
            &b"age-encryption.org/v1\n"[..],
            &b"-> a\n\n".repeat(1 << 20),
        ]
        .concat(),
    ];
    for at in (0..header)
        .step_by(7)
        .chain([header, length - chunk, length - 1])
    {
        cases.push(whole[..at].to_vec());
        cases.push(whole.clone());
        cases.last_mut().unwrap()[at] ^= 1;
    }
    for case in cases {
        fs::write(fixture.file(&path), case).unwrap();
        assert_eq!(read(&target, &path).await, Err(not_authentic(&path)));
    }
}

#[tokio::test]
async fn an_object_cannot_be_replaced_without_the_secret_key() {
    let fixture = Fixture::new();
    let path = fixture.put(&[OLD], &segment(1, 2)).await;
    let other = fixture.put(&[OLD], &segment(3, 4)).await;
    let public = OLD.parse::<age::x25519::Identity>().unwrap().to_public();
    assert_eq!(public.to_string(), OLD_PUBLIC);
    let from_public_key = age::encrypt(&public, &content(100)).unwrap();

    // Copies the authentication stanza of the genuine object into a header with a new file key.
    struct Replayer<'a>(&'a dyn age::Recipient, Vec<u8>);
    impl age::Recipient for Replayer<'_> {
        fn wrap_file_key(
            &self,
            file_key: &age_core::format::FileKey,
        ) -> Result<(Vec<Stanza>, HashSet<String>), age::EncryptError> {
            let (mut stanzas, labels) = self.0.wrap_file_key(file_key)?;
            let (tag, args, body) = ("quorate-backup-2".to_owned(), Vec::new(), self.1.clone());
            stanzas.push(Stanza { tag, args, body });
            Ok((stanzas, labels))
        }
    }
    let genuine = fs::read(fixture.file(&path)).unwrap();
    let genuine = String::from_utf8_lossy(&genuine);
    let mut lines = genuine
        .lines()
        .skip_while(|it| *it != "-> quorate-backup-2");
    let mac = STANDARD_NO_PAD.decode(lines.nth(1).unwrap()).unwrap();
    let replayed = age::encrypt(&Replayer(&public, mac), &content(100)).unwrap();

    let swapped = fs::read(fixture.file(&other)).unwrap();
    let target = fixture.open(&[OLD]).allowing_unencrypted();
    for forged in [content(100).to_vec(), swapped, from_public_key, replayed] {
        fs::write(fixture.file(&path), forged).unwrap();
        assert_eq!(read(&target, &path).await, Err(not_authentic(&path)));
    }
}

#[tokio::test]
async fn a_key_holder_lists_only_authentic_names() {
    let fixture = Fixture::new();
    let genuine = fixture.put(&[NEW], &snapshot(5)).await;
    let older = fixture.put(&[OLD], &snapshot(2)).await;
    let unencrypted = fixture.put(&[], &snapshot(9)).await;
    let renamed = genuine.replace("5-r1", "8-r1");
    fs::copy(fixture.file(&genuine), fixture.file(&renamed)).unwrap();

    for target in [fixture.open(&[NEW]), fixture.open(&[NEW]).for_writer()] {
        assert_lists(&target, &[&genuine]).await;
        let warnings = target.take_warnings();
        for (warning, path) in warnings.iter().zip([&unencrypted, &older, &renamed]) {
            assert!(warning.contains(path), "{warning}");
        }
        assert_eq!(warnings.len(), 3);
        assert_eq!(target.newest_unencrypted(7), Some(Moment(9)));
    }
    let both = fixture.open(&[OLD, NEW]);
    assert_lists(&both, &[&genuine, &older]).await;
    read(&both, &unencrypted).await.unwrap_err();
    let lenient = both.allowing_unencrypted();
    assert_lists(&lenient, &[&genuine, &older, &unencrypted]).await;
    assert_lists(&fixture.open(&[]).allowing_unencrypted(), &[&unencrypted]).await;
}

#[tokio::test]
async fn a_missing_key_fails_the_listing_and_is_named() {
    let fixture = Fixture::new();
    let assert_locked = async |keys: &[&str]| {
        for target in [fixture.open(keys), fixture.open(keys).for_writer()] {
            let error = target.list("").await.unwrap_err();
            assert!(error.problem.contains(IDS[1]), "{error}");
            assert_eq!(target.for_cluster(8).list("").await, Ok(Vec::new()));
        }
    };
    fixture.put(&[], &snapshot(1)).await;
    fixture.put(&[NEW], &segment(2, 3)).await;
    assert_locked(&[]).await;
    assert_locked(&[OLD]).await;
    // The objects of the old key are not the latest state.
    fixture.put(&[OLD], &snapshot(2)).await;
    fixture.put(&[NEW], &head(2).path()).await;
    assert_locked(&[OLD]).await;
}

#[tokio::test]
async fn a_leader_uses_only_the_unencrypted_objects_that_precede_encryption() {
    let fixture = Fixture::new();
    let writer = fixture.open(&[OLD]).for_writer();
    let plain_head = fixture.put(&[], &head(1).path()).await;
    let plain_snapshot = fixture.put(&[], &snapshot(1)).await;
    let plain_segment = fixture.put(&[], &segment(2, 5)).await;
    assert_lists(&writer, &[&plain_head]).await;
    let own_head = fixture.put(&[OLD], &head(2).path()).await;
    assert_lists(&writer, &[&own_head]).await;
    assert_eq!(writer.take_warnings(), [""; 0]);

    let first = fixture.put(&[OLD], &snapshot(5)).await;
    let elsewhere = snapshot(1).replace("Z-1/", "Z-2/");
    for later in [head(3).path(), snapshot(5), segment(5, 6), elsewhere] {
        fixture.put(&[], &later).await;
    }
    let expected = [&own_head, &plain_snapshot, &plain_segment, &first];
    assert_lists(&writer, &expected).await;
    assert!(writer.take_warnings()[0].starts_with("ignoring 3 object(s)"));
}

#[tokio::test]
async fn a_leader_with_a_new_key_sees_no_snapshot_and_can_delete_old_heads() {
    let fixture = Fixture::new();
    let writer = fixture.open(&[NEW, OLD]).for_writer();
    let old_head = fixture.put(&[OLD], &head(1).path()).await;
    let old = fixture.put(&[OLD], &snapshot(1)).await;
    assert_lists(&writer, &[&old_head]).await;
    let new = fixture.put(&[NEW, OLD], &snapshot(2)).await;
    writer.remove(&head(1).path()).await.unwrap();
    assert_lists(&writer, &[&old, &new]).await;
    writer.remove(&old).await.unwrap();
    assert_lists(&writer, &[&new]).await;
}

#[tokio::test]
async fn a_forged_head_fails_a_restore_and_counts_as_damaged_for_a_leader() {
    let fixture = Fixture::new();
    let (reader, head) = (fixture.open(&[OLD]), head(1));
    reader.put(&head.path(), head.to_bytes()).await.unwrap();
    assert_eq!(reader.heads(7).await.unwrap().valid[0], head);
    let stored = reader.encryption.stored_path(&head.path()).into_owned();
    assert!(is_head(&stored), "older releases must notice the head");
    fs::write(fixture.file(&stored), head.to_bytes()).unwrap();
    assert_eq!(reader.heads(7).await.unwrap_err(), not_authentic(&stored));
    let writer = reader.for_writer();
    let heads = writer.heads(7).await.unwrap();
    assert_eq!((heads.valid.len(), heads.damaged.len()), (0, 1));
    assert_eq!(writer.take_warnings(), [not_authentic(&stored).to_string()]);
}

#[test]
fn key_files_may_have_any_line_ending_and_encoding() {
    let text = format!("# public key: {OLD_PUBLIC}\n{OLD}\n\n# Schlüssel\n{NEW}");
    let marked = format!("\u{feff}{text}");
    let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
    let files: [Vec<u8>; 8] = [
        text.clone().into(),
        text.replace('\n', "\r\n").into(),
        text.replace('\n', "\r").into(),
        text.replace('\n', " \t\n  ").into(),
        text.chars().map(|it| it as u8).collect(),
        marked.clone().into(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ];
    for file in files {
        let keys = Key::parse_all(&file).unwrap();
        assert!(keys.iter().map(|key| &key.id).eq(IDS));
        assert!(!format!("{keys:?}").contains("SECRET"));
    }
}

#[test]
fn invalid_key_files_are_explained_without_quoting_them() {
    for (text, expected) in [
        ("# comment", "the file holds no key"),
        (OLD_PUBLIC, "line 1 is a public key"),
        (&format!("{OLD}\r\n{}", &NEW[..70]), "line 2 is not a valid"),
        ("AGE-PLUGIN-YUBIKEY-1", "line 1 starts a plugin"),
        (&format!("key={OLD}"), "line 1 is neither"),
    ] {
        let error = Key::parse_all(text.as_bytes()).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
        assert!(!error.contains(&OLD[16..24]) && !error.contains(&NEW[20..28]));
    }
    let error = Key::read_all(Path::new("/dev/zero")).unwrap_err();
    assert!(error.contains("larger than 64 KiB"), "{error}");
}
