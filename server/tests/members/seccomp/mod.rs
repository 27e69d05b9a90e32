//! Tests that a member runs under a seccomp filter that allows only the system calls it requires.
//!
//! If a member dies of SIGSYS here, `strace -f` shows the call. Make it an `OptionalCall`, unless it
//! belongs to one of the groups in [`required_calls`].

mod sys;

use std::ffi::c_long;
use std::fs::{File, TryLockError};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use libc::{SECCOMP_RET_ALLOW, SECCOMP_RET_ERRNO, SECCOMP_RET_KILL_PROCESS};
use quorate_testkit::{Cluster, Member, free_port};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::metrics::Metrics;
use crate::slow_readers::wait_for_maps;

const WRAPPER_VARIABLE: &str = "TEST_SECCOMP_WRAPPER";
const AVOIDED: &str = "avoiding a system call";

/// Returns calls from the systemd groups that etcd cannot run without.
#[rustfmt::skip]
fn required_calls() -> Vec<c_long> {
    use libc::*;
    let groups: &[&[c_long]] = &[
        // @default
        &[SYS_brk, SYS_clock_gettime, SYS_clock_nanosleep, SYS_execve, SYS_exit, SYS_exit_group,
          SYS_futex, SYS_geteuid, SYS_getpid, SYS_getrandom, SYS_gettid, SYS_mmap, SYS_mprotect,
          SYS_munmap, SYS_nanosleep, SYS_prlimit64, SYS_restart_syscall, SYS_rseq, SYS_rt_sigreturn,
          SYS_sched_getaffinity, SYS_sched_yield, SYS_set_robust_list, SYS_set_tid_address],
        // @basic-io and @sync
        &[SYS_close, SYS_dup, SYS_lseek, SYS_pread64, SYS_pwrite64, SYS_read, SYS_readv, SYS_write,
          SYS_writev, SYS_fdatasync, SYS_fsync],
        // @file-system
        &[SYS_faccessat, SYS_fallocate, SYS_fcntl, SYS_fstat, SYS_ftruncate, SYS_getcwd,
          SYS_getdents64, SYS_mkdirat, SYS_newfstatat, SYS_openat, SYS_readlinkat, SYS_renameat2,
          SYS_statfs, SYS_statx, SYS_unlinkat],
        #[cfg(target_arch = "aarch64")]
        &[38], // `renameat`, for which the libc crate has no constant here.
        // @io-event
        &[SYS_epoll_create1, SYS_epoll_ctl, SYS_epoll_pwait, SYS_eventfd2, SYS_ppoll],
        // @network-io
        &[SYS_accept4, SYS_bind, SYS_connect, SYS_getpeername, SYS_getsockname, SYS_getsockopt,
          SYS_listen, SYS_recvfrom, SYS_recvmsg, SYS_sendmsg, SYS_sendto, SYS_setsockopt,
          SYS_shutdown, SYS_socket, SYS_socketpair],
        // @process and @signal
        &[SYS_clone, SYS_clone3, SYS_getrusage, SYS_prctl, SYS_tgkill, SYS_rt_sigaction,
          SYS_rt_sigprocmask, SYS_sigaltstack],
        // Calls from those groups that newer architectures lack.
        #[cfg(target_arch = "x86_64")]
        &[SYS_access, SYS_arch_prctl, SYS_epoll_wait, SYS_lstat, SYS_mkdir, SYS_open, SYS_poll,
          SYS_readlink, SYS_rename, SYS_renameat, SYS_rmdir, SYS_stat, SYS_unlink],
        // etcd also makes these calls, which are in no group.
        &[SYS_flock, SYS_madvise, SYS_uname],
    ];
    groups.concat()
}

/// Returns a function that puts a member under a filter, with `action` for calls not required.
///
/// A filter cannot be removed, so the wrapper is a second run of the calling test. That run installs
/// the filter when it reaches this function, and replaces itself with the member.
fn filter(action: u32) -> impl Fn(Member) -> Member {
    if std::env::var_os(WRAPPER_VARIABLE).is_some() {
        let mut arguments = std::env::args().skip_while(|it| it != "--").skip(1);
        let mut command = Command::new(arguments.next().unwrap());
        sys::install_filter(&required_calls(), action);
        panic!("cannot run the member: {}", command.args(arguments).exec());
    }
    let test = std::thread::current().name().unwrap().to_owned();
    let binary = std::env::current_exe().unwrap().display().to_string();
    move |mut member| {
        member.wrapper = vec![binary.clone(), "--exact".into(), test.clone(), "--".into()];
        member.with_variable(WRAPPER_VARIABLE, 1)
    }
}

/// Adds a TLS listener, backups, and a log file that is due for rotation.
fn with_features(member: Member) -> Member {
    let [log, backups] = ["rotated.log", "backups"].map(|it| member.data_dir.with_file_name(it));
    std::fs::write(&log, vec![b'\n'; (1 << 20) - 100]).unwrap();
    member
        .with_tls_listener(&format!("127.0.0.1:{}", free_port()))
        .with_args(&["--auto-tls", "--enable-log-rotation"])
        .with_flag("--log-rotation-config-json", r#"{"maxsize": 1}"#)
        .with_flag("--log-outputs", format!("stderr,{}", log.display()))
        .with_flag("--backup-dir", backups.display())
}

/// Reads file-backed values before and after a restart. Returns the stopped member.
async fn exercise(action: u32) -> Member {
    let mut member = with_features(filter(action)(Member::single())).started();
    let mut value = vec![0_u8; 1_000_000];
    SmallRng::seed_from_u64(1).fill(&mut value[..]);
    // These values exceed both a WAL segment and the value cache.
    for number in 0..70 {
        member.put(&number.to_string(), &value).await;
    }
    member.defragment().await;
    wait_for_maps(&member, "a file is mapped", |it| it.contains("/member/")).await;
    assert!(member.get("0").await.unwrap() == value);
    Metrics::of(&member);
    member.terminate();
    member.start();
    assert!(member.get("0").await.unwrap() == value);
    member.terminate();
    member
}

#[tokio::test]
async fn member_serves_under_a_filter_that_kills() {
    let member = exercise(SECCOMP_RET_KILL_PROCESS).await;
    assert!(member.has_logged(AVOIDED));
}

#[tokio::test]
async fn member_serves_under_a_filter_that_returns_an_error() {
    // The probe cannot tell this error from the kernel's own, so the real calls fail.
    exercise(SECCOMP_RET_ERRNO | libc::EINVAL as u32).await;
}

#[tokio::test]
async fn permissive_filter_disables_nothing() {
    let member = exercise(SECCOMP_RET_ALLOW).await;
    assert_eq!(member.times_logged(AVOIDED), 0);
}

#[tokio::test]
async fn cluster_replicates_under_a_filter_that_kills() {
    let filter = filter(SECCOMP_RET_KILL_PROCESS);
    let mut members = Cluster::temporary(3).map(filter).started();
    members[0].put("key", "value").await;
    assert!(members[1].has_key("key").await);
    members.iter_mut().for_each(Member::terminate);
}

#[tokio::test]
async fn member_locks_its_wal_with_flock_if_the_kernel_has_no_ofd_locks() {
    // The member inherits these filters from the test's thread.
    for command in [libc::F_OFD_GETLK, libc::F_OFD_SETLK] {
        sys::reject_fcntl(command);
    }
    let mut member = Member::single().started();
    member.put("key", "value").await;
    member.terminate();

    // Without OFD locks, etcd takes this lock.
    let first_segment = "member/wal/0000000000000000-0000000000000000.wal";
    let etcd = File::open(member.data_dir.join(first_segment)).unwrap();
    etcd.try_lock().unwrap();
    member.assert_start_fails("another process holds the lock");
    etcd.unlock().unwrap();

    member.start();
    assert!(member.has_key("key").await);
    assert!(matches!(etcd.try_lock(), Err(TryLockError::WouldBlock)));
}

#[test]
fn forbidden_mlock_fails_startup_with_a_message() {
    let mut member =
        filter(SECCOMP_RET_KILL_PROCESS)(Member::single()).with_args(&["--memory-mlock"]);
    let over_limit = quorate_server::background::memory::check().err();
    member.assert_start_fails(over_limit.as_deref().unwrap_or("must allow mlockall"));
}
