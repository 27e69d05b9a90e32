//! Resizable volumes for data directories. Each is a tmpfs, so call [`crate::network::enter`] first.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The size of the tmpfs that holds a member's data directory, while no full-disk fault is active.
const DISK_BYTES: u64 = 1 << 30;

/// Maximum attempts to shrink a tmpfs, which can fail while the member is writing to it.
const RESIZE_ATTEMPTS: usize = 20;

/// Creates the directory `disk`, and mounts a volume with ample space on it.
pub fn create(disk: &Path) -> Result<(), String> {
    std::fs::create_dir_all(disk).map_err(|error| format!("{}: {error}", disk.display()))?;
    mount(disk, &format!("size={DISK_BYTES}"))
}

/// Resizes a volume so that `free_bytes` are free. `None` restores its normal size.
pub(crate) fn set_free_space(disk: &Path, free_bytes: Option<u64>) -> Result<(), String> {
    let Some(free_bytes) = free_bytes else {
        return mount(disk, &format!("remount,size={DISK_BYTES}"));
    };
    // A tmpfs cannot shrink below its current usage, and the member might write more data
    // between `used_bytes` and the remount. The remount can therefore fail, so retry it.
    let mut filled = Ok(());
    for _ in 0..RESIZE_ATTEMPTS {
        let size = used_bytes(disk)? + free_bytes;
        filled = mount(disk, &format!("remount,size={size}"));
        if filled.is_ok() {
            break;
        }
    }
    filled
}

fn mount(directory: &Path, options: &str) -> Result<(), String> {
    let output = Command::new("mount")
        .args(["-t", "tmpfs", "-o", options, "tmpfs"])
        .arg(directory)
        .output()
        .map_err(|error| format!("mount: {error}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
    }
}

/// Returns the bytes in use on the file system that contains `directory`.
fn used_bytes(directory: &Path) -> Result<u64, String> {
    let output = Command::new("df")
        .args(["--block-size=1", "--output=used"])
        .arg(directory)
        .output()
        .map_err(|error| format!("df: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let bytes = text.lines().nth(1).unwrap_or_default().trim().parse();
    let directory = directory.display();
    bytes.map_err(|_| format!("cannot parse the output of df for {directory}: {text:?}"))
}

/// Returns a command prefix that delays every fsync of a server. It works for any binary, and needs
/// `strace` but no privileges.
pub(crate) fn fsync_delay_wrapper(delay: Duration) -> Vec<String> {
    // `-D` runs strace as a detached process, so the process that we spawn is the server itself.
    //
    // `--seccomp-bpf` lets untraced system calls run at full speed. However, the option takes effect
    // in a thread only after that thread's first traced call. We therefore also trace `sigaltstack`,
    // which both Rust and Go threads call at startup.
    let command = format!(
        "strace -D -f --seccomp-bpf -qqq -o /dev/null -e signal=none \
         -e trace=fdatasync,fsync,sigaltstack -e inject=fdatasync,fsync:delay_enter={}",
        delay.as_micros()
    );
    command.split_whitespace().map(String::from).collect()
}
