//! Checks the security settings in a member's configuration file. No API serves that file, so the
//! check works only on the member's host.

use quorate_etcd_cli::config_file::audit::{self, Finding};
use quorate_etcd_cli::config_file::yaml;
use quorate_net::text;

/// The path comes from the member, so only a regular file of a plausible size is read.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Returns the findings for the local file `path`, or `None` if the file is unreadable or does not
/// configure the member called `member_name`. Hosts often use one path for different files.
pub(super) fn findings(path: &str, member_name: &str) -> Option<Vec<Finding>> {
    let metadata = std::fs::metadata(path).ok()?;
    if !metadata.is_file() || !(1..=FILE_BYTES_MAX).contains(&metadata.len()) {
        return None;
    }
    let bytes = std::fs::read(path).ok()?;
    let document = yaml::parse(&text::decode(&bytes).ok()?).ok()??;
    let name = document.entries().find(|(key, _)| key == "name");
    let name = name
        .and_then(|(_, value)| value.text())
        .unwrap_or("default");
    (name == member_name).then(|| audit::findings(&document))
}
