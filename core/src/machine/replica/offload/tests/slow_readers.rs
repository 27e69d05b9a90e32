//! Tests that a slow client does not prevent an old checkpoint file from being freed. In these
//! tests, a new checkpoint replaces the old one while the client is still receiving a range
//! response.

use super::*;
use crate::store::mvcc::{Listing, StreamedListing};

const KEYS: usize = 40;

/// A client that has received only part of a streamed range response. The range covers all keys.
struct Reader {
    stream: StreamedListing,
    received: Vec<u8>,
    expected: Vec<u8>,
}

impl Reader {
    fn begin(member: &Member, keys_only: bool) -> Self {
        let all = pb::RangeRequest {
            range_end: Bytes::from_static(b"\0"),
            keys_only,
            ..Default::default()
        };
        let list = |store: &Store| store.view().list(&all).unwrap();
        let mut expected = Vec::new();
        list(&member.oracle)
            .encode_into(&mut expected, usize::MAX)
            .unwrap();
        let mut stream = StreamedListing::new(list(&member.store));
        stream.track(&member.store.view());
        Self {
            stream,
            received: Vec::new(),
            expected,
        }
    }

    fn read_row(&mut self) {
        let until = self.received.len() + 1;
        let read = |rows: &mut Listing| rows.encode_into(&mut self.received, until).unwrap();
        self.stream.with_rows(read).unwrap();
    }

    fn assert_complete(mut self) {
        (0..KEYS).for_each(|_| self.read_row());
        assert!(self.received == self.expected);
        assert_eq!(self.stream.with_rows(|rows| rows.encoded_len()), Ok(0));
    }
}

impl Member {
    fn with_file_backed_values() -> Self {
        let mut member = Self::new();
        member.overwrite_and_checkpoint(KEYS);
        member.run_until_idle();
        member
    }

    fn overwrite_and_checkpoint(&mut self, keys: usize) {
        for number in 0..keys {
            let value = self.random_bytes(VALUE_BYTES);
            self.put(&format!("{:02}", KEYS - number), &value);
        }
        self.compact();
        self.checkpoint();
    }
}

#[test]
fn stalled_readers_follow_the_store_to_each_new_checkpoint() {
    let mut member = Member::with_file_backed_values();
    let mut readers = Vec::new();
    for _ in 0..5 {
        readers.push(Reader::begin(&member, false));
        // Overwrite one key, and remove its old value by compaction. The open readers still need
        // that value, so they must copy it to memory. The old checkpoint file can then be unmapped,
        // which leaves only the new one mapped.
        member.overwrite_and_checkpoint(1);
        member.run_until_idle();
        assert_eq!(member.disk.live_maps(), 1);
    }
    readers.into_iter().for_each(Reader::assert_complete);
}

#[test]
fn a_stalled_reader_releases_the_checkpoint_that_the_member_started_from() {
    let mut member = Member::new();
    for number in 0..KEYS {
        member.put(&format!("{number:02}"), &[number as u8; VALUE_BYTES]);
    }
    member.checkpoint();
    let content = member.disk.map(DATABASE).unwrap();
    let state = apply::load_state(content, lease::Config::default()).unwrap();
    member.store = state.store;
    member.offloader = Offloader::new(&member.store.view(), member.disk.clone(), log());
    let reader = Reader::begin(&member, false);
    assert_eq!(member.disk.live_maps(), 1);
    member.run_until_idle();
    assert_eq!(member.disk.live_maps(), 0);
    reader.assert_complete();
}

#[test]
fn stalled_readers_of_compacted_values_lose_nothing_while_there_is_space() {
    let mut member = Member::with_file_backed_values();
    let mut readers = Vec::new();
    for _ in 0..4 {
        readers.push(Reader::begin(&member, false));
        member.run_until_idle();
        member.overwrite_and_checkpoint(KEYS);
        member.run_until_idle();
    }
    readers.into_iter().for_each(Reader::assert_complete);
    member.run_until_idle();
    assert_eq!(member.disk.live_maps(), 1);
}

#[test]
fn a_slow_reader_of_compacted_values_gets_all_of_them_and_releases_its_files() {
    let mut member = Member::with_file_backed_values();
    let mut reader = Reader::begin(&member, false);
    for _ in 0..3 {
        for poll in 0..3 * CLEANUP_POLLS {
            if poll == 5 {
                member.overwrite_and_checkpoint(KEYS);
            }
            if poll.is_multiple_of(10) {
                reader.read_row();
            }
            member.offloader.poll();
            while member.offloader.step() {}
        }
    }
    assert_eq!(member.disk.live_maps(), 1);
    reader.assert_complete();
}

#[test]
fn no_reader_keeps_a_replaced_checkpoint_whose_space_is_needed() {
    let mut member = Member::with_file_backed_values();
    let [stalled, mut slow] = [(); 2].map(|()| Reader::begin(&member, false));
    member.overwrite_and_checkpoint(KEYS);
    for _ in 0..CLEANUP_POLLS {
        slow.read_row();
        member.offloader.release_replaced_files();
        member.offloader.poll();
        while member.offloader.step() {}
    }
    assert_eq!(member.disk.live_maps(), 1);
    assert!(stalled.stream.with_rows(|_| ()).is_err());
    slow.assert_complete();
}

#[test]
fn history_that_a_watch_retains_keeps_replaced_checkpoints_only_beyond_its_share_of_the_cache() {
    for (budget, keeps_checkpoints) in [(KEYS * VALUE_BYTES, false), (16 * VALUE_BYTES, true)] {
        let mut member = Member::with_file_backed_values();
        member.offloader.set_budget(CacheBudget::new(budget));
        let view = member.store.view();
        let (_pin, retained) = (
            view.pin_current(),
            view.history((0, 0), usize::MAX).unwrap(),
        );
        for key in ["38", "39", "40"] {
            member.put(key, b"");
            member.store.compact(member.store.revision()).unwrap();
            member.checkpoint();
            member.run_until_idle();
        }
        let replaced_bytes = member.offloader.replaced_bytes().unwrap() as usize;
        match keeps_checkpoints {
            true => assert!(replaced_bytes > KEYS * VALUE_BYTES),
            false => assert_eq!(replaced_bytes, 0),
        }
        assert!(view.history((0, 0), KEYS).unwrap() == retained);
    }
}

#[test]
fn a_stalled_reader_of_keys_needs_no_file() {
    let mut member = Member::with_file_backed_values();
    let reader = Reader::begin(&member, true);
    member.overwrite_and_checkpoint(KEYS);
    member.run_until_idle();
    assert_eq!(member.disk.live_maps(), 1);
    reader.assert_complete();
}
