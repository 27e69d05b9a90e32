//! Both sides against each other, over a pipe, with certificates that are made here.

mod authority;
mod go;
mod own;
mod purpose;
mod settings;
mod sockets;
mod who;

use std::io;
use std::net::IpAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::rustls::{CipherSuite, NamedGroup, ProtocolVersion};

use super::*;
use authority::{Authority, Leaf};

const LOOPBACK: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

/// What one sees of a connection that stands.
#[derive(Debug)]
struct Seen {
    certificate: Option<PeerCertificate>,
    version: Option<ProtocolVersion>,
    suite: CipherSuite,
    key_exchange: NamedGroup,
    protocol: Option<Vec<u8>>,
}

async fn meet(server: &ServerTls, client: &ClientTls, from: IpAddr) -> io::Result<Seen> {
    let (near, far) = tokio::io::duplex(64 * 1024);
    let serving = async {
        let mut accepted = server.accept(far, Some(from)).await?;
        accepted.stream.write_all(b"hello").await?;
        accepted.stream.flush().await?;
        let state = accepted.stream.get_ref().1;
        Ok::<_, io::Error>(Seen {
            certificate: accepted.certificate.clone(),
            version: state.protocol_version(),
            suite: state.negotiated_cipher_suite().expect("agreed").suite(),
            key_exchange: state
                .negotiated_key_exchange_group()
                .expect("agreed")
                .name(),
            protocol: state.alpn_protocol().map(<[u8]>::to_vec),
        })
    };
    let asking = async {
        let mut stream = client.connect("localhost", near).await?;
        let mut heard = [0; 5];
        stream.read_exact(&mut heard).await?;
        assert_eq!(&heard, b"hello");
        Ok::<_, io::Error>(())
    };
    let (served, asked) = tokio::join!(serving, asking);
    asked.and(served)
}

async fn meet_by(server: &TlsInfo, client: &TlsInfo) -> io::Result<Seen> {
    let server = ServerTls::new(server).expect("the server's settings are good");
    let client = ClientTls::new(client).expect("the client's settings are good");
    meet(&server, &client, LOOPBACK).await
}

#[tokio::test(start_paused = true)]
async fn a_client_that_says_nothing_is_given_up() {
    let authority = Authority::new();
    authority.issue("server", Leaf::default());
    let server = ServerTls::new(&authority.settings("server", false)).expect("good");
    let (_near, far) = tokio::io::duplex(1024);
    let error = server.accept(far, Some(LOOPBACK)).await;
    assert_eq!(
        error.expect_err("it said nothing").kind(),
        io::ErrorKind::TimedOut
    );
}
