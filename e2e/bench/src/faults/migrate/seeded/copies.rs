//! Copies and replaces the data directory of a running member, as kubeadm does in an upgrade.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use quorate_sim_real::cluster::Cluster;
use quorate_sim_real::operator as api;
use quorate_testkit::Member;

use super::lag::fill_segment;
use super::schedule::Binary;
use super::{Executor, VOLUMES, write};
use crate::error::Context as _;
use crate::faults::check::check_hashes_agree;

const SNAP: &str = "member/snap";
const WAL: &str = "member/wal";
const DB: &str = "member/snap/db";
/// How long an idle member may take to store its commit index. This must stay well below the 30
/// seconds after which a checkpoint would store the write anyway.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(1500);

/// The path, length and modification time of each file in a data directory.
type Files = BTreeSet<(PathBuf, u64, SystemTime)>;

impl Executor {
    /// Copies `snap`, makes the member write a checkpoint in a later WAL segment, and copies `wal`.
    pub(super) async fn copy_live(
        &self,
        cluster: &Cluster,
        name: &str,
        reader: Option<Binary>,
    ) -> Result<(), String> {
        let (member, mut copy) = (cluster.member(name), empty_directory("copy"));
        let (url, data) = (&member.client_url, &member.data_dir);
        if reader.is_none() && !data.join(DB).exists() {
            api::defragment(url).await?;
        }
        let revision = write(url).await?;
        copy_files(data, &copy, SNAP)?;
        fill_segment(member).await?;
        api::defragment(url).await?;
        write(url).await?;
        if fs::read(data.join(DB)).ok() == fs::read(copy.join(DB)).ok() {
            return Err(format!("{name} wrote no checkpoint during the copy"));
        }
        copy_files(data, &copy, WAL)?;
        if reader.is_none() {
            copy = self.restore(&copy)?;
        }
        self.check_copy(member, copy, reader.unwrap_or(Binary::Quorate), revision)
            .await
    }

    /// Checks that an idle member's files, as a kill would leave them, hold its last write.
    pub(super) async fn copy_idle(&self, member: &Member, reader: Binary) -> Result<(), String> {
        api::defragment(&member.client_url).await?;
        let revision = write(&member.client_url).await?;
        let deadline = Instant::now() + IDLE_TIMEOUT;
        loop {
            tokio::time::sleep(IDLE_POLL_INTERVAL).await;
            let (is_last, copy) = (Instant::now() > deadline, empty_directory("copy"));
            copy_files(&member.data_dir, &copy, SNAP)?;
            copy_files(&member.data_dir, &copy, WAL)?;
            match self.check_copy(member, copy, reader, revision).await {
                Err(error) if !is_last => println!("  retrying after: {error}"),
                outcome => return outcome,
            }
        }
    }

    fn restore(&self, copy: &Path) -> Result<PathBuf, String> {
        let restored = empty_directory("restored");
        let mut command = Command::new(&self.quorateutl);
        command.args(["snapshot", "restore", "--skip-hash-check", "--data-dir"]);
        let output = command.arg(&restored).arg(copy.join(DB)).output();
        let output = output.context(self.quorateutl.display())?;
        match output.status.success() {
            true => Ok(restored),
            false => Err(format!("cannot restore the copy: {output:?}")),
        }
    }

    /// Starts `reader` on `data` as a new cluster, which must equal `source` up to `revision`.
    async fn check_copy(
        &self,
        source: &Member,
        data: PathBuf,
        reader: Binary,
        revision: i64,
    ) -> Result<(), String> {
        let copy = self
            .server(reader)
            .member(&self.directory, 0, Some(&self.copy_host));
        let mut copy = copy.with_args(&["--force-new-cluster"]);
        copy.data_dir = data;
        copy.try_launch()?;
        copy.wait_until_serving()
            .await
            .context("the copy does not start")?;
        let urls = [copy.client_url.clone(), source.client_url.clone()];
        let copied = api::revision(&urls[..1]).await?;
        if copied < revision {
            return Err(format!(
                "Lost write: the copy ends at revision {copied}, but {revision} was acknowledged before it began"
            ));
        }
        check_hashes_agree(&urls, revision).await?;
        copy.wipe()
    }
}

/// Puts a copy in place of a running member's directory, and checks that the member stops without
/// changing that copy. The member then restarts on the original, so it loses no Raft state.
pub(super) async fn displace(cluster: &mut Cluster, name: &str) -> Result<(), String> {
    let data = cluster.member(name).data_dir.clone();
    let [copy, original] = ["copy", "original"].map(|it| data.with_file_name(it));
    let move_member = |from: &Path, to: &Path| {
        fs::create_dir_all(to).context(to.display())?;
        fs::rename(from.join("member"), to.join("member")).context(from.display())
    };
    copy_files(&data, &copy, SNAP)?;
    copy_files(&data, &copy, WAL)?;
    write(&cluster.member(name).client_url).await?;
    let before = list_files(&copy)?;
    move_member(&data, &original)?;
    move_member(&copy, &data)?;
    cluster.stop_member(name).await?;
    check_unchanged(&data, &before)?;
    cluster.member_mut(name).wipe()?;
    move_member(&original, &data)?;
    cluster.start_member(name).await
}

pub(super) fn list_files(data: &Path) -> Result<Files, String> {
    let list = || -> std::io::Result<Files> {
        let mut files = Files::new();
        for part in [SNAP, WAL] {
            for file in data.join(part).read_dir()? {
                let path = Path::new(part).join(file?.file_name());
                let metadata = data.join(&path).metadata()?;
                files.insert((path, metadata.len(), metadata.modified()?));
            }
        }
        Ok(files)
    };
    list().context(data.display())
}

pub(super) fn check_unchanged(data: &Path, before: &Files) -> Result<(), String> {
    let after = list_files(data)?;
    let changed = BTreeSet::from_iter(before.symmetric_difference(&after).map(|it| &it.0));
    match changed.is_empty() {
        true => Ok(()),
        false => Err(format!(
            "the member changed {changed:?} in {}",
            data.display()
        )),
    }
}

/// Copies the subdirectory `part` in name order, without the files that disappear meanwhile.
fn copy_files(from: &Path, to: &Path, part: &str) -> Result<(), String> {
    let (from, to) = (from.join(part), to.join(part));
    fs::create_dir_all(&to).context(to.display())?;
    let files = from.read_dir().context(from.display())?.flatten();
    for name in BTreeSet::from_iter(files.map(|it| it.file_name())) {
        match fs::copy(from.join(&name), to.join(&name)) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(error).context(name.display());
            }
            _ => {}
        }
    }
    Ok(())
}

fn empty_directory(name: &str) -> PathBuf {
    let path = Path::new(VOLUMES).join(name);
    let _ = fs::remove_dir_all(&path);
    path
}
