//! The TLS record layer of a client connection whose handshake has finished.
//!
//! A `TlsSession` converts between plaintext and TLS records, but does not own the socket.

use std::io::{self, IoSlice, Read as _, Write};

use quorate_net::rt::Stream;
use quorate_net::tls::ServerConnection;

/// The TLS keys and buffered records of one connection.
#[derive(Debug)]
pub(crate) struct TlsSession(Box<ServerConnection>);

impl TlsSession {
    pub(crate) fn new(connection: ServerConnection) -> Self {
        Self(Box::new(connection))
    }

    /// Reads decrypted plaintext. Returns 0 at the end of the stream.
    pub(crate) fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.0.reader().read(into)
    }

    /// Reads and decrypts records from the socket. Returns 0 at EOF.
    pub(crate) fn receive(&mut self, stream: &Stream) -> io::Result<usize> {
        let received = self.0.read_tls(&mut NonBlockingIo(stream))?;
        self.0
            .process_new_packets()
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        Ok(received)
    }

    /// Encrypts as much of `bytes` as fits in the send buffer, and returns the number of bytes
    /// consumed.
    pub(crate) fn encrypt(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.writer().write(bytes)
    }

    /// Returns whether there are TLS records to send.
    pub(crate) fn wants_write(&self) -> bool {
        self.0.wants_write()
    }

    /// Writes pending TLS records to the socket.
    pub(crate) fn send(&mut self, stream: &Stream) -> io::Result<usize> {
        self.0.write_tls(&mut NonBlockingIo(stream))
    }

    /// Queues a TLS `close_notify` alert.
    pub(crate) fn send_close_notify(&mut self) {
        self.0.send_close_notify();
    }
}

/// Adapts the socket to the `Read` and `Write` traits that rustls uses. Its calls never block.
struct NonBlockingIo<'a>(&'a Stream);

impl io::Read for NonBlockingIo<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(into)
    }
}

impl Write for NonBlockingIo<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
