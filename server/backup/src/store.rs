//! The interface of an object store, and the operations that take several requests to one. The
//! server, `quorateutl` and the simulator share these operations.

use bytes::Bytes;

use crate::catalog::{Catalog, cluster_path};
use crate::head::{self, Heads};
use crate::inventory::{Inventory, Summary};
use crate::label;
use crate::marker;
use crate::writer::{Action, Outcome};

/// The maximum number of attempts to read the heads. Each attempt lists the heads and then reads
/// them, and fails if a head is deleted between these two steps.
const LISTINGS_MAX: u32 = 3;

/// A failed operation on a backup target.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot {operation} {path}: {problem}")]
pub struct BackupTargetError {
    /// The operation that failed, such as `read`, `write`, `list` or `remove`.
    pub operation: &'static str,
    /// The path of the object or directory.
    pub path: String,
    /// The error message from the file system or the S3 server.
    pub problem: String,
}

type Result<T> = std::result::Result<T, BackupTargetError>;

/// An object store with atomic writes and read-after-write consistency. A request that fails may
/// still take effect.
pub trait ObjectStore {
    /// Returns the path and size of every object under the directory `prefix`.
    fn list(&self, prefix: &str) -> impl Future<Output = Result<Vec<(String, u64)>>>;

    /// Reads a whole object.
    fn read(&self, path: &str) -> impl Future<Output = Result<Bytes>>;

    /// Returns whether an object exists.
    fn contains(&self, path: &str) -> impl Future<Output = Result<bool>>;

    /// Creates or replaces an object.
    fn put(&self, path: &str, content: Bytes) -> impl Future<Output = Result<()>>;

    /// Deletes an object. Deleting a missing object succeeds.
    fn remove(&self, path: &str) -> impl Future<Output = Result<()>>;
}

impl Action {
    /// Executes an action of the writer of `cluster` on `store`.
    ///
    /// # Errors
    /// Fails as soon as a request fails.
    ///
    /// # Panics
    /// Panics if the action needs the member's WAL or a snapshot.
    pub async fn execute(self, store: &impl ObjectStore, cluster: u64) -> Result<Outcome> {
        Ok(match self {
            Self::ReadHeads => Outcome::Heads(read_heads(store, cluster).await?),
            Self::List => Outcome::Catalog(read_catalog(store, Some(cluster)).await?),
            Self::ListMarkers => {
                let prefix = format!("{}/{}", cluster_path(cluster), marker::DIRECTORY);
                let listing = store.list(&prefix).await?;
                Outcome::Markers(Catalog::new(listing).markers)
            }
            Self::Read(path) => Outcome::Content(store.read(&path).await?),
            Self::Probe(path) => Outcome::Exists(store.contains(&path).await?),
            Self::Put(path, content) => {
                store.put(&path, content).await?;
                Outcome::Done
            }
            Self::Remove(paths) => {
                for path in paths {
                    store.remove(&path).await?;
                }
                Outcome::Done
            }
            action => panic!("{action:?} needs more than the backup target"),
        })
    }
}

impl Inventory {
    /// Returns the inventory of each cluster that has a snapshot or a log segment in `store`.
    ///
    /// # Errors
    /// Fails if the store cannot be listed, or a head cannot be read.
    pub async fn load_all(store: &impl ObjectStore) -> Result<Vec<Self>> {
        let mut inventories = Vec::new();
        for cluster in read_catalog(store, None).await?.clusters {
            let id = cluster.id;
            let heads = read_heads(store, id).await?;
            let mut inventory = Self::new(cluster, &heads);
            let is_whole =
                |it: &Summary| it.missing().is_none() && !it.timeline.snapshots.is_empty();
            if !inventory.timelines().iter().all(is_whole) {
                // The heads were read after the listing, so they can mention an object that was
                // uploaded in between, and only seems to be missing.
                let catalog = read_catalog(store, Some(id)).await?;
                if let Some(cluster) = catalog.clusters.into_iter().find(|it| it.id == id) {
                    inventory = Self::new(cluster, &heads);
                }
            }
            inventories.push(inventory);
        }
        Ok(inventories)
    }
}

pub(crate) async fn read_catalog(
    store: &impl ObjectStore,
    cluster: Option<u64>,
) -> Result<Catalog> {
    let prefix = cluster.map(cluster_path).unwrap_or_default();
    Ok(Catalog::new(store.list(&prefix).await?))
}

pub(crate) async fn read_heads(store: &impl ObjectStore, cluster: u64) -> Result<Heads> {
    let prefix = format!("{}/{}", cluster_path(cluster), head::DIRECTORY);
    let mut listings = 0;
    'listing: loop {
        listings += 1;
        let mut objects = Vec::new();
        for (path, _) in store.list(&prefix).await? {
            let unlabeled = label::strip(&path).into_owned();
            if !head::is_head(&unlabeled) {
                continue;
            }
            match store.read(&path).await {
                Ok(content) => objects.push((unlabeled, content)),
                // A newer leader has deleted the head. The listing may predate that leader's own
                // head, so list the heads again.
                Err(_) if listings < LISTINGS_MAX && !store.contains(&path).await? => {
                    continue 'listing;
                }
                Err(error) => return Err(error),
            }
        }
        return Ok(Heads::new(objects));
    }
}
