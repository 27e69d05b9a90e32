//! Signals have the same effect as on a Go program.

use std::process::Command;

use quorate_testkit::{Member, Process, Signal, free_address, quorate};

use crate::proxy::Proxy;

#[tokio::test]
async fn signals_that_go_ignores_do_not_end_a_member() {
    let mut member = Member::single().started();
    for signal in [Signal::USR1, Signal::USR2, Signal::ALARM, Signal::XFSZ] {
        member.signal(signal);
        member.put("k", "v").await;
    }
    member.terminate();
}

/// Returns a command that runs `quorate` as process 1 of a PID namespace, as in a container.
fn as_first_process() -> Command {
    let mut command = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        command.arg("--map-root-user");
    }
    command.args(["--pid", "--kill-child"]).arg(quorate());
    command
}

/// Sends `signal` to the process that `unshare` has started, and returns its exit code and log.
fn stop(unshare: Process, signal: Signal) -> (Option<i32>, String) {
    let children = format!("/proc/{0}/task/{0}/children", unshare.id());
    let child = std::fs::read_to_string(children).unwrap();
    let child = rustix::process::Pid::from_raw(child.trim().parse().unwrap());
    rustix::process::kill_process(child.unwrap(), signal).unwrap();
    let (status, log) = unshare.wait_exit();
    (status.code(), log)
}

#[test]
#[ignore = "needs PID namespaces"]
fn a_proxy_that_is_process_1_exits_on_a_signal() {
    let member = Member::single().started();
    let flags = ["--endpoints", &member.client_address()];
    for kind in ["gateway", "grpc-proxy"] {
        for (signal, code) in [(Signal::TERM, 143), (Signal::INT, 130)] {
            let proxy = Proxy::start_with(as_first_process(), kind, &flags);
            assert_eq!(stop(proxy.process, signal).0, Some(code), "{kind}");
        }
    }
}

#[test]
#[ignore = "needs PID namespaces"]
fn a_member_that_is_process_1_shuts_down_gracefully() {
    let directory = tempfile::tempdir().unwrap();
    let [client, peer] = [(); 2].map(|()| format!("http://{}", free_address()));
    let mut command = as_first_process();
    command.current_dir(&directory);
    command.args(["--listen-client-urls", &client, "--listen-peer-urls", &peer]);
    let member = Process::spawn(command.args(["--advertise-client-urls", &client]));
    member.wait_for_log(quorate_testkit::READY);
    let (code, log) = stop(member, Signal::TERM);
    assert_eq!(code, Some(0), "{log}");
}
