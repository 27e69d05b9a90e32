//! Tests of `HTTPS_PROXY`.

use std::io::{BufRead as _, BufReader, Write as _, copy};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;

use quorate_testkit::assert_contains;

use super::{run_at, run_with, server};

const ENDPOINT: &str = "db.invalid:2379";

/// Starts a proxy that connects the user `u:p` to `target` as if that were [`ENDPOINT`].
fn start_proxy(target: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for mut client in listener.incoming().map(Result::unwrap) {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty())).join("\n");
            if !head.starts_with(&format!("CONNECT {ENDPOINT} ")) || !head.contains("Basic dTpw") {
                let _ = client.write_all(b"HTTP/1.1 407 No\r\ncontent-length: 0\r\n\r\n");
                continue;
            }
            let member = TcpStream::connect(target).unwrap();
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
            for (from, to) in [(&client, &member), (&member, &client)] {
                let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                thread::spawn(move || copy(&mut from, &mut to));
            }
        }
    });
    address
}

#[test]
fn only_a_remote_endpoint_is_reached_through_the_proxy() {
    let (target, _requests) = server::start();
    let proxy = start_proxy(target);
    let put = ["put", "a", "2"];
    let through = |prefix| {
        let url = format!("{prefix}@{proxy}");
        let variables = [("HTTPS_PROXY", &*url), ("NO_PROXY", "other.invalid")];
        run_at(ENDPOINT, &put, b"", &variables)
    };
    for prefix in ["u:p", "http://u:p", "https://u:p"] {
        assert_eq!(through(prefix), "OK\nexit 0\n", "{prefix}");
    }

    let rejected = through("u:wrong");
    assert_contains(&rejected, "in HTTPS_PROXY: CONNECT failed with 407");
    assert!(!rejected.contains("wrong"), "{rejected}");

    let local = run_with(&put, b"", &[("HTTPS_PROXY", &proxy.to_string())]);
    assert_eq!(local.0, "OK\nexit 0\n");
}
