//! Seeded migration test: migrates a cluster in place and rolls it back, under load and faults.
//!
//! [`schedule`] derives the steps from the seed. A seed repeats the steps, but not their timing.
//! A step fails if its fault did not happen, for example if a follower needed no snapshot.

mod copies;
mod lag;
mod schedule;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_sim_real::cluster::Cluster;
use quorate_sim_real::fault::{Fault, MemberFault};
use quorate_sim_real::network::{self, Host, Network};
use quorate_sim_real::operator as api;
use quorate_sim_real::server::Server;
use quorate_testkit::retry::until;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::Options;
use crate::error::Context as _;
use crate::faults::filler;
use crate::faults::step_runner::{Placement, StepRunner};
use schedule::{Binary, ENOUGH_FREE_MIB, MEMBERS, QUORATE_MINOR, Step, Stop, Swap};

/// The parent of all volumes. [`Network::new`] makes `/run` private to this process.
const VOLUMES: &str = "/run/volumes";
/// Quorate keeps incompressible values of this size in its files, unlike the workload's values.
const LARGE_VALUE_BYTES: usize = 16 << 10;
const NO_SPACE: &str = "not enough space to migrate";

/// Executes the steps of a schedule.
struct Executor {
    quorate: Server,
    quorateutl: PathBuf,
    /// The etcd binaries, by minor version.
    etcds: BTreeMap<u8, Server>,
    /// The namespace in which copies run. A copy has the ID of a live member, so it must not reach
    /// the cluster, which is on this process's loopback interface.
    copy_host: Host,
    directory: PathBuf,
}

/// Runs one seed. Returns `true` if there was no violation.
pub(super) async fn run(options: &Options) -> Result<bool, String> {
    network::enter().context("--faults needs network and mount namespaces")?;
    let network = Network::new()?;
    // Without the strict check, a membership change need not wait five seconds after a restart.
    let mut flags = vec!["--strict-reconfig-check=false".to_owned()];
    if options.load.seed % 2 == 1 {
        // With its default flags, etcd writes no `.snap` file in a run this short.
        flags.push(lag::snapshot_flag());
    }
    flags.extend_from_slice(&options.load.extra);
    let minor = minor_version(&options.etcd)?;
    let mut etcds = BTreeMap::from([(minor, Server::new(&options.etcd, &flags)?)]);
    for between in minor + 1..QUORATE_MINOR {
        let name = Binary::Etcd(between).to_string();
        let found = options.program.iter().find(|(known, _)| *known == name);
        let (_, path) = found.ok_or(format!("the downgrade needs --program {name}=PATH"))?;
        etcds.insert(between, Server::new(path, &flags)?);
    }
    let quorate = Server::new(&options.server, &flags)?;
    let quorateutl = Server::new(&quorate.binary.with_file_name("quorateutl"), &[])?.binary;

    let placement = Placement::Volumes(VOLUMES.into());
    let runner = StepRunner::start(&options.load, &etcds[&minor], MEMBERS, placement).await?;
    let executor = Executor {
        quorate,
        quorateutl,
        etcds,
        copy_host: network.add_host()?,
        directory: runner.directory.clone(),
    };
    let steps = schedule::generate(options.load.seed, minor);
    let outcome = executor.run(runner, &steps).await;
    if outcome != Ok(true) {
        // The volumes disappear with this process.
        let mut save = Command::new("cp");
        let _ = save
            .args(["-a", "--sparse=always", VOLUMES])
            .arg(&executor.directory)
            .status();
        let command = Vec::from_iter(std::env::args()).join(" ");
        println!(
            "seed {} failed; repeat it with:\n  {command}",
            options.load.seed
        );
    }
    outcome
}

impl Executor {
    async fn run(&self, mut runner: StepRunner, steps: &[Step]) -> Result<bool, String> {
        let (mut random, mut value) = (SmallRng::seed_from_u64(0), [0; LARGE_VALUE_BYTES]);
        for step in steps {
            random.fill(&mut value[..]);
            let work = async |runner: &mut StepRunner| {
                self.execute(runner, step).await?;
                let url = &runner.cluster[0].client_url;
                let put = async || api::put(url, filler::KEY, &value).await;
                until("writing a large value", put).await.map(drop)
            };
            runner.step(&step.to_string(), work).await?;
        }
        runner.finish().await
    }

    async fn execute(&self, runner: &mut StepRunner, step: &Step) -> Result<(), String> {
        let cluster = &mut runner.cluster;
        let urls = cluster.client_urls();
        match step {
            Step::Swap(swap) => self.swap(cluster, swap).await,
            Step::Lead(member) => api::transfer_leadership(cluster, member).await,
            Step::Compact => {
                let revision = api::revision(&urls).await?;
                runner.write_log.writes_until(revision).await?;
                api::compact(&urls, revision).await
            }
            Step::FillSegment(member) => lag::fill_segment(cluster.member(member)).await.map(drop),
            Step::Downgrade(minor) => {
                api::wait_for_storage_version(&urls, &format!("3.{}.0", minor + 1)).await?;
                api::downgrade(&urls, &format!("3.{minor}.0")).await
            }
            Step::Replace { old, new } => {
                runner.join(self.server(*new)).await?;
                runner.remove(old).await
            }
            Step::Lag { follower, leader } => self.lag(cluster, follower, leader).await,
            Step::SmallVolume { swap, free_mib } => {
                self.migrate_on_small_volume(cluster, swap, free_mib << 20)
                    .await
            }
            Step::LiveCopy { member, reader } => self.copy_live(cluster, member, *reader).await,
            Step::IdleCopy { member, reader } => {
                let copy =
                    async |cluster: &Cluster| self.copy_idle(cluster.member(member), *reader).await;
                runner.while_idle(copy).await
            }
            Step::Displace(member) => copies::displace(cluster, member).await,
        }
    }

    /// Quorate must either work or refuse to start without changing a file. Either way, etcd must
    /// start afterward.
    async fn migrate_on_small_volume(
        &self,
        cluster: &mut Cluster,
        swap: &Swap,
        free_bytes: u64,
    ) -> Result<(), String> {
        let name = &swap.member;
        stop(cluster, name, swap.stop).await?;
        let full_disk = Fault::Member(cluster.index_of(name), MemberFault::FullDisk(free_bytes));
        cluster.inject(&full_disk)?;
        let before = copies::list_files(&cluster.member(name).data_dir)?;
        let started = self.start(cluster, name, Binary::Quorate).await;
        let member = cluster.member_mut(name);
        let has_failed = member.exit_status().is_some_and(|it| !it.success());
        if has_failed && member.has_logged(NO_SPACE) && free_bytes < ENOUGH_FREE_MIB << 20 {
            println!("  {name} refuses to migrate");
            member.kill();
            copies::check_unchanged(&member.data_dir, &before)?;
        } else {
            started?;
            write(&member.client_url).await?;
            // A kill tests the rollback before the first checkpoint.
            if swap.stop == Stop::Terminate {
                api::defragment(&member.client_url).await?;
            }
            stop(cluster, name, swap.stop).await?;
        }
        // etcd needs space to preallocate its next WAL segment.
        cluster.undo(&full_disk)?;
        self.start(cluster, name, swap.to).await
    }

    async fn swap(&self, cluster: &mut Cluster, swap: &Swap) -> Result<(), String> {
        stop(cluster, &swap.member, swap.stop).await?;
        self.start(cluster, &swap.member, swap.to).await
    }

    async fn start(&self, cluster: &mut Cluster, name: &str, binary: Binary) -> Result<(), String> {
        cluster.member_mut(name).binary = self.server(binary).binary.clone();
        cluster.start_member(name).await
    }

    fn server(&self, binary: Binary) -> &Server {
        match binary {
            Binary::Quorate => &self.quorate,
            Binary::Etcd(minor) => &self.etcds[&minor],
        }
    }
}

async fn stop(cluster: &mut Cluster, name: &str, stop: Stop) -> Result<(), String> {
    // Stopping a member would hide that it has crashed.
    cluster.check_alive()?;
    if stop == Stop::Kill {
        cluster.member_mut(name).kill();
    }
    cluster.stop_member(name).await
}

/// Writes through the member at `url`, and returns a revision that this member has applied.
async fn write(url: &str) -> Result<i64, String> {
    until("writing a value", async || {
        api::put(url, "marker", b"v").await
    })
    .await
}

fn minor_version(etcd: &Path) -> Result<u8, String> {
    let output = Command::new(etcd)
        .arg("--version")
        .output()
        .context(etcd.display())?;
    let text = String::from_utf8_lossy(&output.stdout);
    let minor = (5..=QUORATE_MINOR).find(|minor| text.contains(&format!("Version: 3.{minor}.")));
    minor.ok_or_else(|| format!("{} is not etcd 3.5, 3.6 or 3.7", etcd.display()))
}
