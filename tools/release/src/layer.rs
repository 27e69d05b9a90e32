//! Builds the container's root filesystem as a reproducible tar layer: entries are sorted, owned by
//! root and share one timestamp.

use std::collections::BTreeMap;
use std::io::{self, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tar::{Builder, EntryType, Header};
use webpki_root_certs::TLS_SERVER_ROOT_CERTS;

/// Contents of `/etc/passwd`, for processes that look up their own user.
const PASSWD: &str = "root:x:0:0:root:/root:/sbin/nologin\nnonroot:x:65532:65532:nonroot:/home/nonroot:/sbin/nologin\n";
const GROUPS: &str = "root:x:0:\nnonroot:x:65532:\n";

/// Contents of `/etc/nsswitch.conf`: resolve names through `/etc/hosts` first, then DNS.
const NSSWITCH: &str = "hosts: files dns\n";

#[derive(Debug)]
enum Entry {
    Directory {
        mode: u32,
    },
    File {
        mode: u32,
        content: Vec<u8>,
    },
    /// A hard link. The string is the path of its target, which comes earlier in the archive.
    HardLink(String),
}

/// The container's root filesystem: its files, directories and links, keyed by path without the
/// leading slash. The map's order puts each directory before its contents.
#[derive(Debug, Default)]
pub(crate) struct Layer(BTreeMap<String, Entry>);

impl Layer {
    /// Adds the basic system files, the CA bundle, `/tmp` and etcd's data directories.
    pub(crate) fn add_base_files(&mut self) {
        for (path, content) in [
            ("etc/passwd", PASSWD),
            ("etc/group", GROUPS),
            ("etc/nsswitch.conf", NSSWITCH),
        ] {
            self.add_file(path, 0o644, content.into());
        }
        self.add_file(
            "etc/ssl/certs/ca-certificates.crt",
            0o644,
            ca_bundle().into_bytes(),
        );
        for path in ["var/etcd", "var/lib/etcd"] {
            self.add_directory(path, 0o755);
        }
        self.add_directory("tmp", 0o1777);
    }

    pub(crate) fn add_executable(&mut self, path: &str, content: Vec<u8>) {
        self.add_file(path, 0o755, content);
    }

    /// Adds `path` as a hard link to `target`, which must sort before `path`.
    pub(crate) fn add_hard_link(&mut self, path: &str, target: &str) {
        assert!(target < path, "a hard link must sort after its target");
        self.0
            .insert(path.to_owned(), Entry::HardLink(target.to_owned()));
    }

    fn add_file(&mut self, path: &str, mode: u32, content: Vec<u8>) {
        if let Some((directory, _)) = path.rsplit_once('/') {
            self.add_directory(directory, 0o755);
        }
        let entry = Entry::File { mode, content };
        self.0.insert(path.to_owned(), entry);
    }

    fn add_directory(&mut self, path: &str, mode: u32) {
        if let Some((parent, _)) = path.rsplit_once('/') {
            self.add_directory(parent, 0o755);
        }
        let entry = Entry::Directory { mode };
        self.0.entry(path.to_owned()).or_insert(entry);
    }

    pub(crate) fn write(&self, created: u32, writer: impl Write) -> io::Result<()> {
        let mut tar = Builder::new(writer);
        for (path, entry) in &self.0 {
            let mut header = Header::new_gnu();
            header.set_mtime(created.into());
            match entry {
                Entry::Directory { mode } => {
                    header.set_entry_type(EntryType::Directory);
                    header.set_mode(*mode);
                    header.set_size(0);
                    tar.append_data(&mut header, format!("{path}/"), io::empty())?;
                }
                Entry::File { mode, content } => {
                    header.set_mode(*mode);
                    header.set_size(content.len() as u64);
                    tar.append_data(&mut header, path, content.as_slice())?;
                }
                Entry::HardLink(target) => {
                    header.set_entry_type(EntryType::Link);
                    header.set_mode(0o755);
                    header.set_size(0);
                    tar.append_link(&mut header, path, target)?;
                }
            }
        }
        tar.finish()
    }
}

/// Returns Mozilla's root CA certificates as PEM. The build machine's own trust store is not used,
/// because it may contain other CAs.
fn ca_bundle() -> String {
    let mut text = String::new();
    for certificate in TLS_SERVER_ROOT_CERTS {
        text.push_str("-----BEGIN CERTIFICATE-----\n");
        let encoded = STANDARD.encode(certificate);
        for line in encoded.as_bytes().chunks(64) {
            text.push_str(std::str::from_utf8(line).expect("base64 is ASCII"));
            text.push('\n');
        }
        text.push_str("-----END CERTIFICATE-----\n");
    }
    text
}
