//! Replays the saved inputs of the fuzz targets (`fuzz/seeds`), without a fuzzer.

mod targets;

#[test]
fn peer_frames_passes_on_saved_inputs() {
    replay("peer_frames", targets::peer_frames);
}

#[test]
fn certificates_passes_on_saved_inputs_and_on_each_damaged_byte() {
    replay("certificates", |input| {
        quorate_net::tls::fuzz_certificates(input);
        for index in 0..input.len() {
            // These bits change a length by one, and the class of a tag.
            for bit in [0x01, 0x80] {
                let mut damaged = input.to_vec();
                damaged[index] ^= bit;
                quorate_net::tls::fuzz_certificates(&damaged);
            }
        }
    });
}

#[test]
fn http2_frames_passes_on_saved_inputs() {
    replay(
        "http2_frames",
        quorate_net::http2::inbound::fuzz_http2_frames,
    );
}

#[test]
fn client_hello_passes_on_saved_inputs() {
    replay(
        "client_hello",
        quorate_net::tls::server_name::fuzz_client_hello,
    );
}

fn replay(name: &str, target: fn(&[u8])) {
    let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("fuzz/seeds")
        .join(name);
    let mut replayed = 0;
    for file in std::fs::read_dir(&directory).unwrap() {
        let path = file.unwrap().path();
        // On failure, the last path printed identifies the input.
        println!("{}", path.display());
        target(&std::fs::read(path).unwrap());
        replayed += 1;
    }
    assert!(replayed > 3, "{replayed} inputs in {}", directory.display());
}
