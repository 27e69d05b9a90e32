//! Writes a container image as a tar archive in the OCI image layout. The archive contains:
//!
//! - `oci-layout`, which states the layout version.
//! - `blobs/sha256/`, which holds the filesystem layer, the image configuration and the OCI
//!   manifest. The manifest refers to the other two. Each file is named after its digest.
//! - `index.json`, which refers to the OCI manifest once for each tag.
//! - `manifest.json`, which refers to the configuration and the layer in Docker's own format. In
//!   Docker versions older than 25, `docker load` reads this file.

use std::io::{self, Write};

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tar::{Builder, Header};

use crate::layer::Layer;

const NAME: &str = "quorate";

/// The container's working directory, which is the same as in etcd's container image. The default
/// data directory is created inside this directory.
const WORKING_DIR: &str = "/var/lib/etcd/";

/// Metadata for the container image's configuration and labels.
#[derive(Debug)]
pub(crate) struct ImageMetadata<'a> {
    pub(crate) architecture: &'a str,
    pub(crate) version: &'a str,
    pub(crate) tags: &'a [String],
    pub(crate) revision: &'a str,
    pub(crate) created: u32,
}

/// A content-addressed part of the container image: its layer, configuration or manifest.
struct Blob {
    media_type: &'static str,
    digest: String,
    content: Vec<u8>,
}

impl Blob {
    fn new(media_type: &'static str, content: Vec<u8>) -> Self {
        Self {
            media_type,
            digest: digest(&content),
            content,
        }
    }

    fn json(media_type: &'static str, content: &Value) -> Self {
        Self::new(media_type, content.to_string().into_bytes())
    }

    fn path(&self) -> String {
        format!("blobs/sha256/{}", self.digest)
    }

    fn descriptor(&self) -> Value {
        json!({
            "mediaType": self.media_type,
            "digest": format!("sha256:{}", self.digest),
            "size": self.content.len(),
        })
    }
}

fn digest(content: &[u8]) -> String {
    let bytes = Sha256::digest(content);
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn write(
    layer: &Layer,
    metadata: &ImageMetadata<'_>,
    writer: impl Write,
) -> io::Result<()> {
    let mut layer_tar = Vec::new();
    layer.write(metadata.created, &mut layer_tar)?;
    // The gzip header has no timestamp or file name, so the output is reproducible.
    let mut compressed = GzEncoder::new(Vec::new(), Compression::default());
    compressed.write_all(&layer_tar)?;
    let compressed = Blob::new(
        "application/vnd.oci.image.layer.v1.tar+gzip",
        compressed.finish()?,
    );

    let config = Blob::json(
        "application/vnd.oci.image.config.v1+json",
        &config(metadata, &digest(&layer_tar)),
    );
    let manifest = Blob::json(
        "application/vnd.oci.image.manifest.v1+json",
        &json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": config.descriptor(),
            "layers": [compressed.descriptor()],
            "annotations": labels(metadata),
        }),
    );
    let (mut names, mut descriptors) = (Vec::new(), Vec::new());
    for tag in metadata.tags {
        let name = format!("{NAME}:{tag}");
        let mut descriptor = manifest.descriptor();
        descriptor["annotations"] = json!({
            "org.opencontainers.image.ref.name": tag,
            "io.containerd.image.name": format!("docker.io/library/{name}"),
        });
        names.push(name);
        descriptors.push(descriptor);
    }
    let index = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.index.v1+json",
        "manifests": descriptors,
    });
    let docker =
        json!([{ "Config": config.path(), "RepoTags": names, "Layers": [compressed.path()] }]);

    let mut parts = vec![
        (
            "oci-layout".to_owned(),
            json!({ "imageLayoutVersion": "1.0.0" }).to_string().into(),
        ),
        ("index.json".to_owned(), index.to_string().into_bytes()),
        ("manifest.json".to_owned(), docker.to_string().into_bytes()),
    ];
    parts.extend([config, manifest, compressed].map(|blob| (blob.path(), blob.content)));
    let mut tar = Builder::new(writer);
    for (path, content) in parts {
        let mut header = Header::new_gnu();
        header.set_mode(0o644);
        header.set_mtime(metadata.created.into());
        header.set_size(content.len() as u64);
        tar.append_data(&mut header, path, content.as_slice())?;
    }
    tar.finish()
}

/// Returns the image configuration, with the same command, ports and working directory as etcd's
/// image. It has no entrypoint, so that `docker run IMAGE etcdctl version` works.
fn config(metadata: &ImageMetadata<'_>, layer_digest: &str) -> Value {
    let created = created(metadata);
    json!({
        "architecture": metadata.architecture,
        "os": "linux",
        "created": created,
        "config": {
            "Cmd": ["/usr/local/bin/etcd"],
            "Env": [
                "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
                "SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt",
            ],
            "ExposedPorts": { "2379/tcp": {}, "2380/tcp": {} },
            "Labels": labels(metadata),
            "WorkingDir": WORKING_DIR,
        },
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{layer_digest}")] },
        "history": [{ "created": created, "created_by": "quorate-release" }],
    })
}

fn labels(metadata: &ImageMetadata<'_>) -> Value {
    json!({
        "org.opencontainers.image.title": NAME,
        "org.opencontainers.image.description": "A drop-in replacement for etcd v3",
        "org.opencontainers.image.version": metadata.version,
        "org.opencontainers.image.revision": metadata.revision,
        "org.opencontainers.image.created": created(metadata),
        "org.opencontainers.image.licenses": "Apache-2.0",
    })
}

fn created(metadata: &ImageMetadata<'_>) -> String {
    jiff::Timestamp::from_second(metadata.created.into())
        .expect("any u32 is a valid Unix timestamp")
        .to_string()
}
