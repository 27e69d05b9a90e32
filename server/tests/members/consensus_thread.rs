//! Tests that the consensus thread waits for no disk, file system, name server or handshake.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_testkit::{
    CertificateAuthority, Cluster, Member, Process, READY, Signal, in_network_namespace, quorate,
    wait_until,
};

use crate::peer_security::mutual_tls_cluster;

/// The system calls for established sockets, wakeups, clocks and memory.
const ALLOWED_CALLS: &str = "read readv recvfrom write writev sendto shutdown close fcntl \
    epoll_ctl epoll_wait epoll_pwait futex sched_yield restart_syscall \
    clock_gettime getrandom getcpu brk mmap munmap mprotect madvise mincore prctl";

fn issue_certificate(ca: &CertificateAuthority) {
    ca.issue("peer", "peer", &["localhost", "127.0.0.1"]);
}

fn cluster(ca: &CertificateAuthority) -> Cluster {
    issue_certificate(ca);
    mutual_tls_cluster(ca, &["peer"; 3])
}

fn process_directory(member: &Member) -> PathBuf {
    format!("/proc/{}", member.process_id().unwrap()).into()
}

fn thread_directory(member: &Member, name: &str) -> Option<PathBuf> {
    let threads = fs::read_dir(process_directory(member).join("task")).unwrap();
    let has_name =
        |it: &PathBuf| fs::read_to_string(it.join("comm")).is_ok_and(|it| it.trim() == name);
    threads.map(|it| it.unwrap().path()).find(has_name)
}

fn major_faults(directory: &Path) -> u64 {
    let stat = fs::read_to_string(directory.join("stat")).unwrap();
    let (_, fields) = stat.rsplit_once(") ").unwrap();
    fields.split(' ').nth(9).unwrap().parse().unwrap()
}

/// The system calls and major page faults of one member's consensus thread.
struct Trace {
    thread: PathBuf,
    faults_before: u64,
    strace: Process,
}

impl Trace {
    fn start(member: &Member) -> Self {
        let thread = thread_directory(member, "consensus").unwrap();
        let mut strace = Command::new("strace");
        // This prints the path of every descriptor, and no buffer.
        strace.args(["-y", "-s", "0", "-e", "signal=none", "-p"]);
        let strace = Process::spawn(strace.arg(thread.file_name().unwrap()));
        strace.wait_for_log("attached");
        Self {
            faults_before: major_faults(&thread),
            thread,
            strace,
        }
    }

    fn assert_no_file_access(mut self) {
        self.strace.signal(Signal::TERM);
        let (_, trace) = self.strace.wait_exit();
        assert!(trace.contains("<socket:"), "nothing was traced: {trace}");
        for (call, arguments) in trace.lines().filter_map(|it| it.split_once('(')) {
            let is_allowed = ALLOWED_CALLS.split(' ').any(|it| it == call);
            assert!(
                is_allowed && !arguments.contains("</"),
                "{call}({arguments}"
            );
        }
        assert_eq!(major_faults(&self.thread), self.faults_before);
    }
}

#[tokio::test]
#[ignore = "needs strace and network namespaces"]
async fn no_file_is_accessed_for_a_cold_snapshot_a_reconnect_or_a_new_certificate() {
    if !in_network_namespace() {
        return;
    }
    // The code must be in the page cache, and the data must not be on a tmpfs.
    fs::read(quorate()).unwrap();
    let disk = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let ca = CertificateAuthority::new();
    let members = cluster(&ca).map(|mut member| {
        member.data_dir = disk.path().join(&member.name);
        member
    });
    let mut members = members.with_args(&["--max-wals=1"]).started();
    let lagging = (members.leader().await + 1) % 3;
    let mut lagging = members.remove(lagging);
    let mut traces: Vec<_> = members.iter().map(Trace::start).collect();
    lagging.kill();
    for number in 0..40 {
        let value = vec![number; 1_000_000];
        members[0].put(&format!("key{number}"), value).await;
    }
    for member in members.iter() {
        assert!(member.has_key("key39").await);
        member.defragment().await;
        member.wait_for_log("purged WAL files");
    }
    issue_certificate(&ca);

    // The pause keeps the snapshot from arriving before its receiver is traced.
    members.pause(true);
    lagging.launch();
    lagging.wait_for_log("added remote peer");
    traces.push(Trace::start(&lagging));
    members.pause(false);
    let all_faults = || -> u64 {
        let processes = members.iter().map(process_directory);
        processes.map(|it| major_faults(&it)).sum()
    };
    let faults_before = all_faults();
    wait_until("the snapshot", async || {
        for member in members.iter() {
            let checkpoint = File::open(member.data_dir.join("member/snap/db")).unwrap();
            rustix::fs::fadvise(checkpoint, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        }
        lagging.has_logged("installed a snapshot")
    })
    .await;
    lagging.wait_for_log(READY);
    assert!(all_faults() > faults_before, "the checkpoint was cached");
    traces.into_iter().for_each(Trace::assert_no_file_access);
}

#[tokio::test]
async fn a_hung_certificate_file_stops_neither_writes_nor_a_shutdown() {
    let ca = CertificateAuthority::new();
    let mut members = cluster(&ca).started();
    for member in members.iter() {
        let streams = || member.times_logged("established TCP streaming connection");
        wait_until("the Raft streams", async || streams() >= 4).await;
    }
    // Reading a FIFO blocks like a hung mount, for as long as its writer is silent.
    let path = ca.ca_file();
    fs::remove_file(&path).unwrap();
    assert!(
        Command::new("mkfifo")
            .arg(&path)
            .status()
            .unwrap()
            .success()
    );
    let _writer = File::options().read(true).write(true).open(&path).unwrap();
    let path = fs::canonicalize(path).unwrap();
    for member in members.iter() {
        let _handshake = std::net::TcpStream::connect(member.peer_address()).unwrap();
        wait_until("the reload", async || {
            let open = fs::read_dir(process_directory(member).join("fd")).unwrap();
            let mut open = open.filter_map(|it| it.unwrap().path().read_link().ok());
            open.any(|it| it == path)
        })
        .await;
    }
    members[0].put("key", "").await;
    assert!(members[1].has_key("key").await);
    members[2].terminate();
}
