//! Tests that read the generated OCI image as a container engine would. The tests build the image
//! from copies of `/bin/sh` instead of the real release binaries.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::path::Path;
use std::process::{Command, Output};

use flate2::read::GzDecoder;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

const TOOL: &str = env!("CARGO_BIN_EXE_quorate-release");

/// A small executable that exists on every Linux system.
const SAMPLE_BINARY: &str = "/bin/sh";

fn build_image(directory: &Path, output: &str) -> Output {
    build_with_versions(directory, output, &["--version", "1.2.3"])
}

fn build_with_versions(directory: &Path, output: &str, versions: &[&str]) -> Output {
    Command::new(TOOL)
        .current_dir(directory)
        .args(["image", "--binaries", ".", "--output", output])
        .args(versions)
        .args(["--revision", "c0ffee"])
        .args(["--created", "1700000000"])
        .output()
        .unwrap()
}

fn binaries_directory() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    for name in [
        "quorate",
        "quoratectl",
        "quorateutl",
        "quorate-sim",
        "quorate-sim-chaos",
        "quorate-sim-real",
    ] {
        fs::copy(SAMPLE_BINARY, directory.path().join(name)).unwrap();
    }
    directory
}

/// Returns the contents of a tar archive's entries, keyed by path. A link is represented by the
/// text `-> target`.
fn files(tar: &[u8]) -> BTreeMap<String, Vec<u8>> {
    let mut archive = tar::Archive::new(tar);
    let entries = archive.entries().unwrap();
    entries
        .map(|entry| {
            let mut entry = entry.unwrap();
            let path = entry.path().unwrap().display().to_string();
            let link = entry.link_name().unwrap();
            let mut content =
                link.map_or_else(Vec::new, |to| format!("-> {}", to.display()).into_bytes());
            entry.read_to_end(&mut content).unwrap();
            (path, content)
        })
        .collect()
}

fn digest(content: &[u8]) -> String {
    let digest = Sha256::digest(content);
    let digits: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{digits}")
}

/// Returns the blob that `descriptor` refers to, after verifying its digest and size.
fn resolve_blob<'a>(files: &'a BTreeMap<String, Vec<u8>>, descriptor: &Value) -> &'a [u8] {
    let reference = descriptor["digest"].as_str().unwrap();
    let blob = &files[&format!("blobs/{}", reference.replace(':', "/"))];
    assert_eq!(digest(blob), reference);
    assert_eq!(descriptor["size"], blob.len());
    blob
}

fn parse_json(content: &[u8]) -> Value {
    serde_json::from_slice(content).unwrap()
}

#[test]
fn container_has_the_paths_ports_and_command_of_etcd() {
    let directory = binaries_directory();
    let built = build_image(directory.path(), "image.tar");
    assert!(built.status.success(), "{built:?}");
    let image = files(&fs::read(directory.path().join("image.tar")).unwrap());

    assert_eq!(
        parse_json(&image["oci-layout"])["imageLayoutVersion"],
        "1.0.0"
    );
    let index = parse_json(&image["index.json"]);
    let manifest = parse_json(resolve_blob(&image, &index["manifests"][0]));
    let config = parse_json(resolve_blob(&image, &manifest["config"]));
    let compressed = resolve_blob(&image, &manifest["layers"][0]);
    let mut layer = Vec::new();
    let decompressed = GzDecoder::new(compressed).read_to_end(&mut layer);
    decompressed.unwrap();
    assert_eq!(config["rootfs"]["diff_ids"], json!([digest(&layer)]));

    assert_eq!(config["config"]["Cmd"], json!(["/usr/local/bin/etcd"]));
    assert_eq!(config["config"]["Entrypoint"], Value::Null);
    assert_eq!(config["config"]["User"], Value::Null);
    assert_eq!(config["config"]["WorkingDir"], "/var/lib/etcd/");
    let ports = json!({ "2379/tcp": {}, "2380/tcp": {} });
    assert_eq!(config["config"]["ExposedPorts"], ports);
    assert_eq!(config["created"], "2023-11-14T22:13:20Z");

    let rootfs = files(&layer);
    let binary = fs::read(SAMPLE_BINARY).unwrap();
    for (etcd_name, quorate_name) in [
        ("etcd", "quorate"),
        ("etcdctl", "quoratectl"),
        ("etcdutl", "quorateutl"),
    ] {
        assert!(rootfs[&format!("usr/local/bin/{etcd_name}")] == binary);
        let link = format!("-> usr/local/bin/{etcd_name}").into_bytes();
        assert_eq!(rootfs[&format!("usr/local/bin/{quorate_name}")], link);
    }
    for name in ["quorate-sim", "quorate-sim-chaos", "quorate-sim-real"] {
        assert!(rootfs[&format!("usr/local/bin/{name}")] == binary);
    }
    for path in ["tmp/", "var/etcd/", "var/lib/etcd/", "etc/passwd"] {
        assert!(rootfs.contains_key(path), "{path}");
    }
    let trusted = rootfs["etc/ssl/certs/ca-certificates.crt"].split(|byte| *byte == b'\n');
    let certificates = trusted.filter(|line| *line == b"-----BEGIN CERTIFICATE-----");
    assert!(certificates.count() > 100);
    // This test puts `/bin/sh` into the image instead of the release binaries. `/bin/sh` is
    // dynamically linked, so the root filesystem must include the dynamic loader.
    assert!(rootfs.keys().any(|path| path.contains("/ld-")));

    let docker = parse_json(&image["manifest.json"]);
    assert_eq!(docker[0]["RepoTags"], json!(["quorate:1.2.3"]));
    let reference = docker[0]["Layers"][0].as_str().unwrap();
    assert!(image[reference] == compressed);
}

#[test]
fn etcd_version_adds_a_tag_to_the_same_image() {
    let directory = binaries_directory();
    let versions = ["--version", "1.2.3", "--etcd-version", "4.5.6"];
    let built = build_with_versions(directory.path(), "image.tar", &versions);
    assert!(built.status.success(), "{built:?}");
    let image = files(&fs::read(directory.path().join("image.tar")).unwrap());

    let manifests = &parse_json(&image["index.json"])["manifests"];
    let docker = parse_json(&image["manifest.json"]);
    assert_eq!(manifests[0]["digest"], manifests[1]["digest"]);
    for (index, tag) in ["1.2.3", "4.5.6-quorate.1.2.3"].into_iter().enumerate() {
        let annotations = json!({
            "org.opencontainers.image.ref.name": tag,
            "io.containerd.image.name": format!("docker.io/library/quorate:{tag}"),
        });
        assert_eq!(manifests[index]["annotations"], annotations);
        assert_eq!(docker[0]["RepoTags"][index], format!("quorate:{tag}"));
    }
}

#[test]
fn versions_whose_tag_would_not_sort_correctly_are_rejected() {
    let directory = binaries_directory();
    for invalid in ["", "1.2", "v1.2.3", "1.02.3", "1.2.3-rc1"] {
        for (version, etcd_version) in [(invalid, "4.5.6"), ("1.2.3", invalid)] {
            let versions = ["--version", version, "--etcd-version", etcd_version];
            let rejected = build_with_versions(directory.path(), "image.tar", &versions);
            let error = String::from_utf8_lossy(&rejected.stderr);
            assert!(!rejected.status.success(), "{versions:?}");
            assert!(error.contains("use MAJOR.MINOR.PATCH"), "{error}");
        }
    }
}

#[test]
fn build_is_reproducible() {
    let directory = binaries_directory();
    for output in ["first.tar", "second.tar"] {
        let built = build_image(directory.path(), output);
        assert!(built.status.success(), "{built:?}");
    }
    let [first, second] =
        ["first.tar", "second.tar"].map(|name| fs::read(directory.path().join(name)).unwrap());
    assert!(first == second);
}

#[test]
fn invalid_or_missing_binary_is_reported_by_name() {
    let directory = binaries_directory();
    fs::write(directory.path().join("quoratectl"), "#!/bin/sh").unwrap();
    let rejected = build_image(directory.path(), "image.tar");
    let error = String::from_utf8_lossy(&rejected.stderr);
    assert!(!rejected.status.success());
    assert!(
        error.contains("quoratectl is not a Linux executable"),
        "{error}"
    );
    fs::remove_file(directory.path().join("quoratectl")).unwrap();
    let rejected = build_image(directory.path(), "image.tar");
    let error = String::from_utf8_lossy(&rejected.stderr);
    assert!(error.contains("cannot read ./quoratectl"), "{error}");
    assert!(!directory.path().join("image.tar").exists());
}
