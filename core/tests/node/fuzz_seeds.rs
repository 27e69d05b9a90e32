//! Replays the saved inputs of every fuzz target (`fuzz/seeds`), without a fuzzer.

use quorate_core::testing::fuzz;

#[expect(clippy::disallowed_methods, reason = "a test reads its saved inputs")]
fn replay(name: &str, target: fn(&[u8])) {
    let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("fuzz/seeds")
        .join(name);
    let mut replayed = 0;
    for file in std::fs::read_dir(&directory).unwrap() {
        let path = file.unwrap().path();
        println!("{}", path.display()); // Shows which input caused a panic.
        target(&std::fs::read(path).unwrap());
        replayed += 1;
    }
    assert!(
        replayed > 3,
        "only {replayed} inputs in {}",
        directory.display()
    );
}

#[test]
fn wal_recover_survives_its_seeds() {
    replay("wal_recover", fuzz::wal_recover);
}

#[test]
fn raft_entry_survives_its_seeds() {
    replay("raft_entry", fuzz::raft_entry);
}

#[test]
fn checkpoint_reader_survives_its_seeds() {
    replay("checkpoint", fuzz::checkpoint);
}
