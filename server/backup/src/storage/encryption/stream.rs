//! Adapts age's `Read` and `Write` streams to uploads and downloads, which push chunks.

use std::fmt;
use std::io::{self, BufRead, Cursor, Read, Write};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use age::stream::StreamWriter;
use bytes::{Buf as _, Bytes};

use super::key::{Key, ObjectKey};
use super::{decrypt_error, not_authentic};
use crate::object::{Kind, Object};
use crate::restore::TrailingChecksum;
use crate::store::BackupTargetError;

/// age adds a tag of `AEAD_TAG_BYTES` to each chunk of this size.
const CHUNK_BYTES: u64 = 64 << 10;
const AEAD_TAG_BYTES: u64 = 16;

/// Twice the size of our largest header. age's parser has no limit, and takes quadratic time.
const HEADER_BYTES_MAX: u64 = 4096;

/// The length of a header's last line with the line breaks around it.
const MAC_LINE_BYTES: usize = "\n--- \n".len() + 43;

/// The amount of data that is passed on at once, to amortize a thread wakeup or an fsync.
const BATCH_BYTES: usize = 256 << 10;

/// The number of batches by which a download may run ahead of its decryption.
const BATCHES_MAX: usize = 16;

/// Encrypts one object.
pub(in crate::storage) struct Encryptor {
    /// The labeled path and the size of the encrypted object.
    pub(in crate::storage) path: String,
    pub(in crate::storage) bytes: u64,
    writer: StreamWriter<Output>,
    output: Output,
    /// A restore relies on the cipher's authentication, and does not hash an encrypted snapshot.
    /// Damage that happens before the encryption must therefore be found here.
    checksum: Option<TrailingChecksum>,
}

/// The ciphertext that has not been returned yet. A `StreamWriter` gives no access to its sink.
#[derive(Clone, Default)]
struct Output(Arc<Mutex<Vec<u8>>>);

/// Decrypts one object on another thread, concurrently with the download.
pub(in crate::storage) struct Decryptor {
    batch: Vec<u8>,
    ciphertext: SyncSender<Vec<u8>>,
    /// Drained after each batch, so it holds little more than [`BATCHES_MAX`] batches.
    plaintext: Receiver<Vec<u8>>,
    thread: JoinHandle<io::Result<()>>,
    path: String,
}

/// Reads the batches from a channel as one stream.
struct Input {
    batches: Receiver<Vec<u8>>,
    batch: Bytes,
}

const IN_MEMORY: &str = "writing to memory cannot fail";

impl Encryptor {
    /// Starts encrypting `bytes` of plaintext for the unlabeled `path`.
    pub(super) fn new(key: &Key, path: &str, bytes: u64) -> Self {
        let is_snapshot =
            Object::parse(path, bytes).is_some_and(|it| matches!(it.kind, Kind::Snapshot { .. }));
        let path = key.labeled(path);
        let recipient = ObjectKey { key, path: &path };
        let encryptor = age::Encryptor::with_recipients(std::iter::once(&recipient as _));
        let encryptor = encryptor.expect("one native recipient is always valid");
        let output = Output::default();
        let writer = encryptor.wrap_output(output.clone()).expect(IN_MEMORY);
        let header = output.with(|it| it.len() as u64);
        Self {
            path,
            bytes: header + bytes + AEAD_TAG_BYTES * bytes.div_ceil(CHUNK_BYTES).max(1),
            writer,
            output,
            checksum: is_snapshot.then(|| TrailingChecksum::new(bytes)),
        }
    }

    /// Encrypts `plaintext`, and returns a batch of ciphertext if one is complete.
    pub(in crate::storage) fn update(&mut self, plaintext: &[u8]) -> Option<Bytes> {
        if let Some(checksum) = &mut self.checksum {
            checksum.update(plaintext);
        }
        self.writer.write_all(plaintext).expect(IN_MEMORY);
        self.output
            .with(|it| (it.len() >= BATCH_BYTES).then(|| std::mem::take(it).into()))
    }

    /// Returns the rest of the ciphertext.
    pub(in crate::storage) fn finish(self) -> Result<Bytes, BackupTargetError> {
        if let Some(Err(damaged)) = self.checksum.map(|it| it.verify(&self.path)) {
            return Err(BackupTargetError {
                operation: "encrypt",
                path: damaged.path,
                problem: damaged.problem,
            });
        }
        let output = self.writer.finish().expect(IN_MEMORY);
        Ok(output.with(std::mem::take).into())
    }
}

impl fmt::Debug for Encryptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Encryptor").field(&self.path).finish()
    }
}

impl Output {
    fn with<T>(&self, access: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        access(&mut self.0.lock().expect("no holder of the lock panics"))
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.with(|it| it.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Decryptor {
    pub(super) fn start(key: Arc<Key>, path: &str) -> Result<Self, BackupTargetError> {
        let (ciphertext, batches) = mpsc::sync_channel(BATCHES_MAX);
        let (output, plaintext) = mpsc::channel();
        let own_path = path.to_owned();
        let run = move || {
            let batch = Bytes::new();
            let mut reader = open(&key, &own_path, Input { batches, batch })?;
            loop {
                let mut batch = Vec::with_capacity(BATCH_BYTES);
                let mut limited = reader.by_ref().take(BATCH_BYTES as u64);
                if limited.read_to_end(&mut batch)? == 0 {
                    return Ok(());
                }
                output.send(batch).map_err(|_| io::ErrorKind::BrokenPipe)?;
            }
        };
        let thread = std::thread::Builder::new().name("decrypt".to_owned());
        let thread = thread.spawn(run);
        Ok(Self {
            batch: Vec::new(),
            ciphertext,
            plaintext,
            thread: thread.map_err(|error| decrypt_error(path, error.to_string()))?,
            path: path.to_owned(),
        })
    }

    /// Adds ciphertext, and passes the authenticated plaintext that is ready to `on_chunk`.
    pub(in crate::storage) fn update<E: From<BackupTargetError>>(
        &mut self,
        ciphertext: &[u8],
        mut on_chunk: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.batch.extend_from_slice(ciphertext);
        if self.batch.len() < BATCH_BYTES {
            return Ok(());
        }
        // The thread exits before the end of its input only if decryption fails.
        if !self.send_batch() {
            return Err(not_authentic(&self.path).into());
        }
        self.plaintext.try_iter().try_for_each(|it| on_chunk(&it))
    }

    /// Passes the remaining plaintext to `on_chunk`. Only this call detects a truncated object.
    pub(in crate::storage) fn finish<E: From<BackupTargetError>>(
        mut self,
        mut on_chunk: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.send_batch();
        drop(self.ciphertext);
        self.plaintext.iter().try_for_each(|it| on_chunk(&it))?;
        match self.thread.join() {
            Ok(Ok(())) => Ok(()),
            _ => Err(not_authentic(&self.path).into()),
        }
    }

    fn send_batch(&mut self) -> bool {
        let batch = std::mem::replace(&mut self.batch, Vec::with_capacity(2 * BATCH_BYTES));
        self.ciphertext.send(batch).is_ok()
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.fill_buf()?.read(buffer)?;
        self.consume(read);
        Ok(read)
    }
}

impl BufRead for Input {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.batch.is_empty()
            && let Ok(batch) = self.batches.recv()
        {
            self.batch = batch.into();
        }
        Ok(&self.batch)
    }

    fn consume(&mut self, bytes: usize) {
        self.batch.advance(bytes);
    }
}

/// Decrypts and authenticates a whole object.
pub(super) fn decrypt(
    key: &Key,
    path: &str,
    ciphertext: &[u8],
) -> Result<Bytes, BackupTargetError> {
    let mut plaintext = Vec::with_capacity(ciphertext.len());
    let read = open(key, path, ciphertext).and_then(|mut it| it.read_to_end(&mut plaintext));
    read.map_err(|_| not_authentic(path))?;
    Ok(plaintext.into())
}

/// Authenticates the header of the object at `path`, and returns a reader of its plaintext.
fn open<R: BufRead>(key: &Key, path: &str, mut input: R) -> io::Result<impl Read + use<R>> {
    let mut start = Vec::new();
    let mut limited = input.by_ref().take(HEADER_BYTES_MAX);
    limited.read_to_end(&mut start)?;
    let is_mac_line = |it: &[u8]| it.starts_with(b"\n--- ") && it.ends_with(b"\n");
    if !start.windows(MAC_LINE_BYTES).any(is_mac_line) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let identity = ObjectKey { key, path };
    age::Decryptor::new_buffered(Read::chain(Cursor::new(start), input))
        .and_then(|it| it.decrypt(std::iter::once(&identity as _)))
        .map_err(|_| io::Error::from(io::ErrorKind::InvalidData))
}
