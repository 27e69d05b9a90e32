//! The image, read as a container engine reads it. Any program will do for those of a release.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::path::Path;
use std::process::{Command, Output};

use flate2::read::GzDecoder;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

const TOOL: &str = env!("CARGO_BIN_EXE_quorate-release");

/// A small program that every Linux has.
const PROGRAM: &str = "/bin/sh";

fn make(folder: &Path, output: &str) -> Output {
    Command::new(TOOL)
        .current_dir(folder)
        .args(["image", "--binaries", ".", "--output", output])
        .args(["--version", "1.2.3", "--revision", "c0ffee"])
        .args(["--created", "1700000000"])
        .output()
        .expect("it starts")
}

fn folder_of_programs() -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    for name in ["quorate", "quoratectl", "quorateutl"] {
        fs::copy(PROGRAM, folder.path().join(name)).expect("a copy");
    }
    folder
}

/// Files of a tar with their contents, or with `-> target`.
fn files(tar: &[u8]) -> BTreeMap<String, Vec<u8>> {
    let mut archive = tar::Archive::new(tar);
    let entries = archive.entries().expect("a tar");
    entries
        .map(|entry| {
            let mut entry = entry.expect("a whole tar");
            let path = entry.path().expect("a path").display().to_string();
            let link = entry.link_name().expect("a path");
            let mut content =
                link.map_or_else(Vec::new, |to| format!("-> {}", to.display()).into_bytes());
            entry.read_to_end(&mut content).expect("a whole file");
            (path, content)
        })
        .collect()
}

fn digest(content: &[u8]) -> String {
    let digest = Sha256::digest(content);
    let digits: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{digits}")
}

/// The blob that a descriptor names, whole.
fn follow<'a>(files: &'a BTreeMap<String, Vec<u8>>, descriptor: &Value) -> &'a [u8] {
    let named = descriptor["digest"].as_str().expect("a digest");
    let blob = &files[&format!("blobs/{}", named.replace(':', "/"))];
    assert_eq!(digest(blob), named);
    assert_eq!(descriptor["size"], blob.len());
    blob
}

fn read(content: &[u8]) -> Value {
    serde_json::from_slice(content).expect("JSON")
}

#[test]
fn an_engine_finds_etcds_paths_ports_and_command() {
    let folder = folder_of_programs();
    let made = make(folder.path(), "image.tar");
    assert!(made.status.success(), "{made:?}");
    let image = files(&fs::read(folder.path().join("image.tar")).expect("an image"));

    assert_eq!(read(&image["oci-layout"])["imageLayoutVersion"], "1.0.0");
    let index = read(&image["index.json"]);
    let manifest = read(follow(&image, &index["manifests"][0]));
    let config = read(follow(&image, &manifest["config"]));
    let packed = follow(&image, &manifest["layers"][0]);
    let mut layer = Vec::new();
    let unpacked = GzDecoder::new(packed).read_to_end(&mut layer);
    unpacked.expect("a whole layer");
    assert_eq!(config["rootfs"]["diff_ids"], json!([digest(&layer)]));

    assert_eq!(config["config"]["Cmd"], json!(["/usr/local/bin/etcd"]));
    assert_eq!(config["config"]["Entrypoint"], Value::Null);
    assert_eq!(config["config"]["User"], Value::Null);
    assert_eq!(config["config"]["WorkingDir"], "/var/lib/etcd/");
    let ports = json!({ "2379/tcp": {}, "2380/tcp": {} });
    assert_eq!(config["config"]["ExposedPorts"], ports);
    assert_eq!(config["created"], "2023-11-14T22:13:20Z");

    let seen = files(&layer);
    let program = fs::read(PROGRAM).expect("a program");
    for (etcds, ours) in [
        ("etcd", "quorate"),
        ("etcdctl", "quoratectl"),
        ("etcdutl", "quorateutl"),
    ] {
        assert!(seen[&format!("usr/local/bin/{etcds}")] == program);
        let link = format!("-> usr/local/bin/{etcds}").into_bytes();
        assert_eq!(seen[&format!("usr/local/bin/{ours}")], link);
    }
    for path in ["tmp/", "var/etcd/", "var/lib/etcd/", "etc/passwd"] {
        assert!(seen.contains_key(path), "{path}");
    }
    let trusted = seen["etc/ssl/certs/ca-certificates.crt"].split(|byte| *byte == b'\n');
    let begun = trusted.filter(|line| *line == b"-----BEGIN CERTIFICATE-----");
    assert!(begun.count() > 100);
    // This program is no static one: what loads it comes along.
    assert!(seen.keys().any(|path| path.contains("/ld-")));

    let docker = read(&image["manifest.json"]);
    assert_eq!(docker[0]["RepoTags"], json!(["quorate:1.2.3"]));
    let named = docker[0]["Layers"][0].as_str().expect("a path");
    assert!(image[named] == packed);
}

#[test]
fn an_image_made_twice_is_equal_to_the_byte() {
    let folder = folder_of_programs();
    for output in ["first.tar", "second.tar"] {
        let made = make(folder.path(), output);
        assert!(made.status.success(), "{made:?}");
    }
    let [first, second] =
        ["first.tar", "second.tar"].map(|name| fs::read(folder.path().join(name)).expect("made"));
    assert!(first == second);
}

#[test]
fn what_is_no_program_is_refused_by_name() {
    let folder = folder_of_programs();
    fs::write(folder.path().join("quoratectl"), "#!/bin/sh").expect("a file");
    let refused = make(folder.path(), "image.tar");
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success());
    assert!(
        error.contains("quoratectl is not a Linux executable"),
        "{error}"
    );
    fs::remove_file(folder.path().join("quoratectl")).expect("it was there");
    let refused = make(folder.path(), "image.tar");
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(error.contains("cannot read ./quoratectl"), "{error}");
    assert!(!folder.path().join("image.tar").exists());
}
