//! Replays the saved inputs of the fuzz target (`fuzz/seeds`), without a fuzzer.

mod targets;

#[test]
fn peer_frames_passes_on_saved_inputs() {
    let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/seeds/peer_frames");
    let mut replayed = 0;
    for file in std::fs::read_dir(&directory).unwrap() {
        let path = file.unwrap().path();
        // On failure, the last path printed identifies the input.
        println!("{}", path.display());
        targets::peer_frames(&std::fs::read(path).unwrap());
        replayed += 1;
    }
    assert!(replayed > 3, "{replayed} inputs in {}", directory.display());
}
