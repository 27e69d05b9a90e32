//! Backup keys: age identities, and the HMAC keys that are derived from them.
//!
//! Anyone who knows a public key can write a valid age file. Each object therefore also carries two
//! HMACs that need the secret key: one in its name, and one in its age header.

use std::collections::HashSet;
use std::fmt;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use age::secrecy::ExposeSecret as _;
use age::{DecryptError, EncryptError, Identity, Recipient};
use age_core::format::{FileKey, Stanza};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::{hkdf, hmac};
use quorate_net::text::decode_lossy;

use crate::label::{self, KEY_ID_CHARS, TAG_CHARS};

/// Fits 30 post-quantum keys with their comments, and rejects a path such as `/dev/zero`.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// The type of the header stanza that holds the HMAC. The `age` tool ignores unknown types.
const STANZA_TAG: &str = "quorate-backup-2";

pub(super) struct Key {
    /// The last characters of the public key, which `age-keygen` writes into the key file.
    pub(super) id: String,
    identity: NativeIdentity,
    mac: hmac::Key,
}

enum NativeIdentity {
    Classic(age::x25519::Identity),
    PostQuantum(Box<age::pq::Identity>),
}

/// A key that encrypts and decrypts only the object at `path`.
pub(super) struct ObjectKey<'a> {
    pub(super) key: &'a Key,
    pub(super) path: &'a str,
}

impl Key {
    /// Reads a file of one or more keys. An error never quotes the file's content.
    pub(super) fn read_all(path: &Path) -> Result<Vec<Self>, String> {
        let mut bytes = Vec::new();
        let read = |file: File| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
        let length = File::open(path).and_then(read);
        if length.map_err(|error| error.to_string())? as u64 > FILE_BYTES_MAX {
            return Err("the file is larger than 64 KiB, so it is not a key file".to_owned());
        }
        Self::parse_all(&bytes)
    }

    pub(super) fn parse_all(bytes: &[u8]) -> Result<Vec<Self>, String> {
        let text = decode_lossy(bytes).replace("\r\n", "\n");
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(text.split(['\n', '\r'])) {
            // Concatenated files can have a byte order mark on any line.
            let line = line.trim_matches(|it: char| it.is_whitespace() || it == '\u{feff}');
            if !line.is_empty() && !line.starts_with('#') {
                let key = Self::parse(line);
                keys.push(key.ok_or_else(|| format!("line {number} {}", diagnose(line)))?);
            }
        }
        if keys.is_empty() {
            return Err("the file holds no key; create one with `age-keygen -o FILE`".to_owned());
        }
        Ok(keys)
    }

    fn parse(line: &str) -> Option<Self> {
        let (public, secret, identity) = if let Ok(it) = line.parse::<age::x25519::Identity>() {
            let (public, secret) = (it.to_public().to_string(), it.to_string());
            (public, secret, NativeIdentity::Classic(it))
        } else {
            let it = line.parse::<age::pq::Identity>().ok()?;
            let (public, secret) = (it.to_public().to_string(), it.to_string());
            (public, secret, NativeIdentity::PostQuantum(Box::new(it)))
        };
        let salt = hkdf::Salt::new(hkdf::HKDF_SHA256, STANZA_TAG.as_bytes());
        let extracted = salt.extract(secret.expose_secret().as_bytes());
        let mac = extracted.expand(&[b"authentication"], hmac::HMAC_SHA256);
        Some(Self {
            id: public[public.len() - KEY_ID_CHARS..].to_owned(),
            identity,
            mac: mac.expect("HKDF can output one block").into(),
        })
    }

    /// Returns the path under which this key stores the object `path`.
    pub(super) fn labeled(&self, path: &str) -> String {
        let mac = hmac::sign(&self.mac, &[b"name\0", path.as_bytes()].concat());
        let bytes = mac.as_ref().first_chunk().expect("an HMAC has 32 bytes");
        let tag = format!("{:0TAG_CHARS$x}", u128::from_be_bytes(*bytes));
        label::insert(path, &self.id, &tag)
    }

    /// Returns whether a holder of this key chose the labeled `path`.
    pub(super) fn has_labeled(&self, path: &str) -> bool {
        let expected = self.labeled(&label::strip(path));
        verify_slices_are_equal(expected.as_bytes(), path.as_bytes()).is_ok()
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Key").field(&self.id).finish()
    }
}

impl ObjectKey<'_> {
    /// Returns the HMAC's input. The file key authenticates the payload and the rest of the header.
    fn message(&self, file_key: &FileKey) -> Vec<u8> {
        let file_key = file_key.expose_secret().as_slice();
        [b"object\0", file_key, self.path.as_bytes()].concat()
    }
}

impl Recipient for ObjectKey<'_> {
    fn wrap_file_key(
        &self,
        file_key: &FileKey,
    ) -> Result<(Vec<Stanza>, HashSet<String>), EncryptError> {
        let (mut stanzas, labels) = match &self.key.identity {
            NativeIdentity::Classic(it) => it.to_public().wrap_file_key(file_key)?,
            NativeIdentity::PostQuantum(it) => it.to_public().wrap_file_key(file_key)?,
        };
        let mac = hmac::sign(&self.key.mac, &self.message(file_key));
        stanzas.push(Stanza {
            tag: STANZA_TAG.to_owned(),
            args: Vec::new(),
            body: mac.as_ref().to_vec(),
        });
        Ok((stanzas, labels))
    }
}

impl Identity for ObjectKey<'_> {
    fn unwrap_stanza(&self, _: &Stanza) -> Option<Result<FileKey, DecryptError>> {
        // A single stanza cannot be authenticated.
        None
    }

    fn unwrap_stanzas(&self, stanzas: &[Stanza]) -> Option<Result<FileKey, DecryptError>> {
        let mac = stanzas.iter().find(|it| it.tag == STANZA_TAG)?;
        let file_key = match &self.key.identity {
            NativeIdentity::Classic(it) => it.unwrap_stanzas(stanzas)?,
            NativeIdentity::PostQuantum(it) => it.unwrap_stanzas(stanzas)?,
        };
        Some(file_key.and_then(|file_key| {
            let verified = hmac::verify(&self.key.mac, &self.message(&file_key), &mac.body);
            verified.map_err(|_| DecryptError::InvalidMac)?;
            Ok(file_key)
        }))
    }
}

/// Explains why `line` is not a key.
fn diagnose(line: &str) -> &'static str {
    let starts_with = |prefixes: &[&str]| prefixes.iter().any(|it| line.starts_with(it));
    if starts_with(&["AGE-SECRET-KEY-"]) {
        "is not a valid key; check that it is complete and alone on its line"
    } else if starts_with(&["age1", "Public key:"]) {
        "is a public key; the file must hold only secret keys, which start with AGE-SECRET-KEY-"
    } else if starts_with(&["AGE-PLUGIN-", "-----BEGIN", "age-encryption.org/"]) {
        "starts a plugin, SSH or passphrase-protected key, which is not supported; create a key \
         with `age-keygen -o FILE`"
    } else {
        "is neither a comment nor a key that starts with AGE-SECRET-KEY-"
    }
}
