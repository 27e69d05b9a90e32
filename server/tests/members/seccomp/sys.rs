//! Installs a seccomp filter.

use std::ffi::{c_long, c_ulong};

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, SECCOMP_RET_ALLOW};

/// Applies `action` to every system call of this thread and its descendants that is not `allowed`.
pub(super) fn install_filter(allowed: &[c_long], action: u32) {
    let instruction = |code: u32, jf, k| {
        let code = code as u16;
        libc::sock_filter { code, jt: 0, jf, k }
    };
    // The call's number is the first word of the filter's input.
    let mut filter = vec![instruction(BPF_LD | BPF_ABS, 0, 0)];
    for &call in allowed {
        filter.push(instruction(BPF_JMP | BPF_JEQ, 1, call as u32));
        filter.push(instruction(BPF_RET, 0, SECCOMP_RET_ALLOW));
    }
    filter.push(instruction(BPF_RET, 0, action));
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
