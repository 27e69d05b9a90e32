//! What a connection says by TLS, after its handshake: bytes in the clear on one side, records on the other.
//!
//! Owns no socket; under madsim there is no TLS.

#[cfg(not(madsim))]
pub(crate) use self::real::TlsSession;
#[cfg(madsim)]
pub(crate) use self::simulated::TlsSession;

#[cfg(not(madsim))]
mod real {
    use std::io::{self, IoSlice, Read as _, Write};

    use quorate_net::rt::Stream;
    use quorate_net::tls::ServerConnection;

    /// One connection's keys and half-done records.
    #[derive(Debug)]
    pub(crate) struct TlsSession(Box<ServerConnection>);

    impl TlsSession {
        pub(crate) fn new(connection: ServerConnection) -> Self {
            Self(Box::new(connection))
        }

        /// Takes what has arrived in the clear; zero is the end.
        pub(crate) fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            self.0.reader().read(into)
        }

        /// Reads records from the socket; zero is its end.
        pub(crate) fn receive(&mut self, stream: &Stream) -> io::Result<usize> {
            let received = self.0.read_tls(&mut NonBlockingIo(stream))?;
            self.0
                .process_new_packets()
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            Ok(received)
        }

        /// Makes records of as much as there is room for; gives how much that was.
        pub(crate) fn encrypt(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.writer().write(bytes)
        }

        /// Whether there are records to send.
        pub(crate) fn wants_write(&self) -> bool {
            self.0.wants_write()
        }

        /// Writes records to the socket.
        pub(crate) fn send(&mut self, stream: &Stream) -> io::Result<usize> {
            self.0.write_tls(&mut NonBlockingIo(stream))
        }

        /// Says that nothing comes any more.
        pub(crate) fn send_close_notify(&mut self) {
            self.0.send_close_notify();
        }
    }

    /// The socket as rustls reads and writes it: never waiting.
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
}

#[cfg(madsim)]
mod simulated {
    use std::io;

    use quorate_net::rt::Stream;

    /// There is none.
    #[derive(Debug)]
    pub(crate) enum TlsSession {}

    impl TlsSession {
        pub(crate) fn read(&mut self, _into: &mut [u8]) -> io::Result<usize> {
            match *self {}
        }

        pub(crate) fn receive(&mut self, _stream: &Stream) -> io::Result<usize> {
            match *self {}
        }

        pub(crate) fn encrypt(&mut self, _bytes: &[u8]) -> io::Result<usize> {
            match *self {}
        }

        pub(crate) fn wants_write(&self) -> bool {
            match *self {}
        }

        pub(crate) fn send(&mut self, _stream: &Stream) -> io::Result<usize> {
            match *self {}
        }

        pub(crate) fn send_close_notify(&mut self) {
            match *self {}
        }
    }
}
