//! A fake DNS server for tests. It serves SRV and A records, and returns NXDOMAIN for unknown
//! names.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::process::Command;

use hickory_resolver::proto::op::{Message, ResponseCode};
use hickory_resolver::proto::rr::rdata::{A, SRV};
use hickory_resolver::proto::rr::{Name, RData, Record, RecordType};

use crate::process::assert_contains;

/// A fake DNS server. Add records, then call [`Self::serve`].
#[derive(Clone, Debug, Default)]
pub struct DnsServer {
    records: Vec<(Name, RData)>,
}

impl DnsServer {
    /// Adds an SRV record.
    pub fn service(mut self, name: &str, priority: u16, host: &str, port: u16) -> Self {
        let data = SRV::new(priority, 0, port, parse(host));
        self.records.push((parse(name), RData::SRV(data)));
        self
    }

    /// Adds an A record.
    pub fn host(mut self, name: &str, address: Ipv4Addr) -> Self {
        self.records.push((parse(name), RData::A(A(address))));
        self
    }

    /// Serves the records on `address` in a background thread until the process exits. Returns the
    /// bound address, which is useful with port 0.
    pub fn serve(self, address: &str) -> SocketAddr {
        let socket = UdpSocket::bind(address).unwrap();
        let bound = socket.local_addr().unwrap();
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            loop {
                let (length, from) = socket.recv_from(&mut buffer).unwrap();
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
    name.parse().unwrap()
}

/// Environment variable that marks a test as already running in its own network namespace.
const IN_NAMESPACE_VARIABLE: &str = "QUORATE_TEST_INSIDE";

/// Returns `true` if this process runs in a private network namespace whose system resolver is
/// 127.0.0.1:53.
///
/// Otherwise, reruns the calling test in such a namespace and then returns `false`. The calling
/// test should then return without doing anything.
///
/// # Panics
///
/// Panics if the kernel does not permit namespaces, so mark the calling test as ignored.
/// `ci/all.sh ignored-tests` runs the ignored tests of the slow suites.
pub fn in_network_namespace() -> bool {
    if std::env::var_os(IN_NAMESPACE_VARIABLE).is_some() {
        return true;
    }
    // The test harness names each test's thread after the test.
    let test = std::thread::current().name().unwrap().to_owned();
    let namespaces = ["--net", "--mount"];
    let with_user_namespace = ["--user", "--map-root-user", "--net", "--mount"];
    let is_permitted = |flags: &&[&str]| {
        let probe = Command::new("unshare").args(*flags).arg("true").output();
        probe.is_ok_and(|probe| probe.status.success())
    };
    let options = [&namespaces[..], &with_user_namespace];
    let Some(flags) = options.into_iter().find(is_permitted) else {
        panic!("{test} needs network namespaces: run as root or enable user namespaces");
    };
    let resolv_conf = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&resolv_conf, "nameserver 127.0.0.1\n").unwrap();
    let script = "ip link set lo up && mount --bind \"$0\" /etc/resolv.conf && exec \"$@\"";
    let output = Command::new("unshare")
        .args(flags)
        .args(["sh", "-c", script])
        .arg(resolv_conf.path())
        .arg(std::env::current_exe().unwrap())
        .args(["--include-ignored", "--exact", &test])
        .env(IN_NAMESPACE_VARIABLE, "1")
        .output()
        .unwrap();
    let text = [output.stdout, output.stderr].concat();
    assert_contains(&String::from_utf8_lossy(&text), "ok. 1 passed");
    false
}
