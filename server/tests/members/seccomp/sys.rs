//! Installs a seccomp filter.

use std::ffi::{c_int, c_long, c_ulong};

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, SECCOMP_RET_ALLOW, sock_filter};

// Offsets in a filter's input.
const CALL_OFFSET: u32 = 0;
const SECOND_ARGUMENT_OFFSET: u32 = 24;

/// Applies `action` to every system call of this thread and its descendants that is not `allowed`.
pub(super) fn install_filter(allowed: &[c_long], action: u32) {
    let mut filter = vec![instruction(BPF_LD | BPF_ABS, 0, CALL_OFFSET)];
    for &call in allowed {
        filter.push(instruction(BPF_JMP | BPF_JEQ, 1, call as u32));
        filter.push(instruction(BPF_RET, 0, SECCOMP_RET_ALLOW));
    }
    filter.push(instruction(BPF_RET, 0, action));
    install(filter);
}

/// Makes one command of `fcntl` fail in this thread and its descendants, as if it were unknown.
pub(super) fn reject_fcntl(command: c_int) {
    install(vec![
        instruction(BPF_LD | BPF_ABS, 0, CALL_OFFSET),
        instruction(BPF_JMP | BPF_JEQ, 3, libc::SYS_fcntl as u32),
        instruction(BPF_LD | BPF_ABS, 0, SECOND_ARGUMENT_OFFSET),
        instruction(BPF_JMP | BPF_JEQ, 1, command as u32),
        instruction(BPF_RET, 0, libc::SECCOMP_RET_ERRNO | libc::EINVAL as u32),
        instruction(BPF_RET, 0, SECCOMP_RET_ALLOW),
    ]);
}

/// If the instruction is a comparison that fails, it skips the next `jf` instructions.
fn instruction(code: u32, jf: u8, k: u32) -> sock_filter {
    let code = code as u16;
    sock_filter { code, jt: 0, jf, k }
}

fn install(mut filter: Vec<sock_filter>) {
    let program = libc::sock_fprog {
        len: filter.len() as u16,
        filter: filter.as_mut_ptr(),
    };
    rustix::thread::set_no_new_privs(true).unwrap();
    let mode = c_ulong::from(libc::SECCOMP_MODE_FILTER);
    // SAFETY: `program` describes `filter`, which the kernel copies.
    let result = unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) };
    assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
}
