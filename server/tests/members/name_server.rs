//! A name server for tests: it knows a few services and addresses, and that there is nothing else.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::process::Command;

use hickory_resolver::proto::op::{Message, ResponseCode};
use hickory_resolver::proto::rr::rdata::{A, SRV};
use hickory_resolver::proto::rr::{Name, RData, Record, RecordType};

/// What the name server knows.
#[derive(Clone, Debug, Default)]
pub(crate) struct Zone {
    records: Vec<(Name, RData)>,
}

impl Zone {
    /// A service at a host.
    pub(crate) fn service(mut self, name: &str, priority: u16, host: &str, port: u16) -> Self {
        let data = SRV::new(priority, 0, port, parse(host));
        self.records.push((parse(name), RData::SRV(data)));
        self
    }

    /// A host's address.
    pub(crate) fn host(mut self, name: &str, address: Ipv4Addr) -> Self {
        self.records.push((parse(name), RData::A(A(address))));
        self
    }

    /// Answers on this address until the test ends; where, if any port will do.
    pub(crate) fn serve(self, address: &str) -> SocketAddr {
        let socket = UdpSocket::bind(address).expect("the address is free");
        let bound = socket.local_addr().expect("it is bound");
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            loop {
                let (length, from) = socket.recv_from(&mut buffer).expect("it stays bound");
                if let Some(response) = self.respond(&buffer[..length]) {
                    let _ = socket.send_to(&response, from);
                }
            }
        });
        bound
    }

    fn respond(&self, request: &[u8]) -> Option<Vec<u8>> {
        let request = Message::from_vec(request).ok()?;
        let query = request.queries.first()?.clone();
        let mut response = Message::response(request.metadata.id, request.metadata.op_code);
        response.metadata.recursion_desired = request.metadata.recursion_desired;
        response.metadata.recursion_available = true;
        let has_name = |(name, _): &&(Name, RData)| name == query.name();
        if !self.records.iter().any(|record| has_name(&record)) {
            response.metadata.response_code = ResponseCode::NXDomain;
        }
        for (name, data) in self.records.iter().filter(has_name) {
            if data.record_type() == query.query_type() || query.query_type() == RecordType::ANY {
                response.add_answer(Record::from_rdata(name.clone(), 60, data.clone()));
            }
        }
        response.add_query(query);
        response.to_vec().ok()
    }
}

fn parse(name: &str) -> Name {
    name.parse().expect("a name")
}

/// Set for a test that runs in a network of its own.
const IN_NAMESPACE_VARIABLE: &str = "QUORATE_TEST_INSIDE";

/// Whether this process has a network of its own, in which 127.0.0.1:53 is the system's name server. Otherwise the test
/// of this name is run in such a one, and has nothing else to do here. Where the kernel permits no namespaces it is left
/// out, and says so.
pub(crate) fn in_own_network(test: &str) -> bool {
    if std::env::var_os(IN_NAMESPACE_VARIABLE).is_some() {
        return true;
    }
    let namespaces: &[&str] = &["--net", "--mount"];
    let with_user_namespace: &[&str] = &["--user", "--map-root-user", "--net", "--mount"];
    let is_permitted = |flags: &&&[&str]| {
        let mut probe = Command::new("unshare");
        probe
            .args(**flags)
            .arg("true")
            .output()
            .is_ok_and(|probe| probe.status.success())
    };
    let Some(flags) = [namespaces, with_user_namespace]
        .iter()
        .find(is_permitted)
        .copied()
    else {
        println!("{test} is left out: no namespaces here");
        return false;
    };
    let directory = tempfile::TempDir::new().expect("the system has a temporary directory");
    let configuration = directory.path().join("resolv.conf");
    std::fs::write(&configuration, "nameserver 127.0.0.1\n").expect("written");
    let script = "ip link set lo up && mount --bind \"$0\" /etc/resolv.conf && exec \"$@\"";
    let status = Command::new("unshare")
        .args(flags)
        .args(["sh", "-c", script])
        .arg(configuration)
        .arg(std::env::current_exe().expect("it runs"))
        .args(["--exact", test, "--nocapture"])
        .env(IN_NAMESPACE_VARIABLE, "1")
        .status();
    assert!(status.expect("a shell").success(), "{test}");
    false
}
