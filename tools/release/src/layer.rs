//! The files that a container sees, equal to the byte whenever they are written: sorted, of root, with one time.

use std::collections::BTreeMap;
use std::io::{self, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tar::{Builder, EntryType, Header};
use webpki_root_certs::TLS_SERVER_ROOT_CERTS;

/// Users that exist for programs that ask who they are.
const PASSWD: &str = "root:x:0:0:root:/root:/sbin/nologin\nnonroot:x:65532:65532:nonroot:/home/nonroot:/sbin/nologin\n";
const GROUPS: &str = "root:x:0:\nnonroot:x:65532:\n";

/// `/etc/hosts` first, then the name server.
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
    /// Another name of an entry before it.
    HardLink(String),
}

/// Files by their paths, without a leading slash. A folder comes before what is in it.
#[derive(Debug, Default)]
pub(crate) struct Layer(BTreeMap<String, Entry>);

impl Layer {
    /// What programs expect of any system, and etcd's folders for data.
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

    /// A second name for the file at `of`, which is sorted before it.
    pub(crate) fn add_hard_link(&mut self, path: &str, target: &str) {
        assert!(target < path, "a link follows what it leads to");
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

/// Those that browsers trust, as PEM. The machine that makes the image may trust others.
fn ca_bundle() -> String {
    let mut text = String::new();
    for certificate in TLS_SERVER_ROOT_CERTS {
        text.push_str("-----BEGIN CERTIFICATE-----\n");
        let encoded = STANDARD.encode(certificate);
        for line in encoded.as_bytes().chunks(64) {
            text.push_str(std::str::from_utf8(line).expect("base64 is text"));
            text.push('\n');
        }
        text.push_str("-----END CERTIFICATE-----\n");
    }
    text
}
