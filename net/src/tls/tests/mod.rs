//! TLS tests that connect the client to the server over an in-memory pipe, with generated
//! certificates.

mod go;
mod key_usage;
mod local_certificate;
mod malformed;
mod reload;
mod settings;
mod sockets;
mod test_ca;
mod verification;

use std::io;
use std::net::IpAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::rustls::{CipherSuite, NamedGroup, ProtocolVersion};

use super::*;
use test_ca::{LeafParams, TestCa};

const LOOPBACK: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

/// The parameters of an established connection, as the server sees them.
#[derive(Debug)]
struct Negotiated {
    certificate: Option<PeerCertificate>,
    version: Option<ProtocolVersion>,
    suite: CipherSuite,
    key_exchange: NamedGroup,
    protocol: Option<Vec<u8>>,
}

async fn handshake(server: &ServerTls, client: &ClientTls, from: IpAddr) -> io::Result<Negotiated> {
    let (client_io, server_io) = tokio::io::duplex(64 * 1024);
    let server_task = async {
        let mut accepted = server.accept(server_io, Some(from)).await?;
        accepted.stream.write_all(b"hello").await?;
        accepted.stream.flush().await?;
        let state = accepted.stream.get_ref().1;
        Ok::<_, io::Error>(Negotiated {
            certificate: accepted.certificate.clone(),
            version: state.protocol_version(),
            suite: state.negotiated_cipher_suite().unwrap().suite(),
            key_exchange: state.negotiated_key_exchange_group().unwrap().name(),
            protocol: state.alpn_protocol().map(<[u8]>::to_vec),
        })
    };
    let client_task = async {
        let mut stream = client.connect("localhost", client_io).await?;
        let mut received = [0; 5];
        stream.read_exact(&mut received).await?;
        assert_eq!(&received, b"hello");
        Ok::<_, io::Error>(())
    };
    let (server_result, client_result) = tokio::join!(server_task, client_task);
    client_result.and(server_result)
}

async fn connect(server: &TlsInfo, client: &TlsInfo) -> io::Result<Negotiated> {
    let server = ServerTls::new(server).unwrap();
    let client = ClientTls::new(client).unwrap();
    handshake(&server, &client, LOOPBACK).await
}

#[tokio::test(start_paused = true)]
async fn handshake_times_out_for_silent_client() {
    let ca = TestCa::new();
    ca.issue("server", LeafParams::default());
    let server = ServerTls::new(&ca.settings("server", false)).unwrap();
    let (_near, server_io) = tokio::io::duplex(1024);
    let error = server.accept(server_io, Some(LOOPBACK)).await;
    assert_eq!(error.unwrap_err().kind(), io::ErrorKind::TimedOut);
}
