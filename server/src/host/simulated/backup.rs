//! The backup target under madsim: an object store in memory, which all members share.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_backup::{BackupTargetError, ObjectStore};

use super::director;

type Objects = BTreeMap<String, Bytes>;
type Result<T> = std::result::Result<T, BackupTargetError>;

thread_local! {
    static OBJECTS: RefCell<Objects> = RefCell::default();
}

/// A handle to the simulated store, with the methods of `quorate_backup::BackupTarget`.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct BackupTarget;

pub(crate) struct Upload {
    path: String,
    content: Vec<u8>,
}

impl BackupTarget {
    pub(crate) fn open(_address: &str) -> std::result::Result<Self, String> {
        Ok(Self)
    }

    pub(crate) fn with_key_file(self, _path: &str) -> std::result::Result<Self, String> {
        Err("is not supported in a simulation".to_owned())
    }

    pub(crate) fn key_ids(&self) -> Vec<&str> {
        Vec::new()
    }

    pub(crate) fn for_writer(self) -> Self {
        self
    }

    pub(crate) fn take_warnings(&self) -> Vec<String> {
        Vec::new()
    }

    pub(crate) fn is_blocking(&self) -> bool {
        false
    }

    pub(crate) fn start_upload(&self, path: &str, bytes: u64) -> Result<Upload> {
        Ok(Upload {
            path: path.to_owned(),
            content: Vec::with_capacity(bytes as usize),
        })
    }

    pub(crate) fn remove_stale_uploads(&self, _cluster: u64) -> Result<()> {
        Ok(())
    }
}

impl Upload {
    pub(crate) async fn write(&mut self, content: Bytes) -> Result<()> {
        self.content.extend_from_slice(&content);
        request("write", &self.path, |_| Some(())).await
    }

    pub(crate) async fn finish(self) -> Result<()> {
        BackupTarget.put(&self.path, self.content.into()).await
    }
}

impl ObjectStore for BackupTarget {
    async fn list(&self, prefix: &str) -> Result<Vec<(String, u64)>> {
        let list = |objects: &mut Objects| {
            let found = objects.iter().filter(|it| it.0.starts_with(prefix));
            Some(found.map(|it| (it.0.clone(), it.1.len() as u64)).collect())
        };
        request("list", prefix, list).await
    }

    async fn read(&self, path: &str) -> Result<Bytes> {
        request("read", path, |it| it.get(path).cloned()).await
    }

    async fn contains(&self, path: &str) -> Result<bool> {
        request("list", path, |it| Some(it.contains_key(path))).await
    }

    async fn put(&self, path: &str, content: Bytes) -> Result<()> {
        request("write", path, |it| {
            Some(it.insert(path.to_owned(), content))
        })
        .await
        .map(drop)
    }

    async fn remove(&self, path: &str) -> Result<()> {
        request("remove", path, |it| Some(it.remove(path)))
            .await
            .map(drop)
    }
}

/// Runs one request, where `None` means that the object is missing. Half of the requests that the
/// simulator fails still take effect.
async fn request<T>(
    operation: &'static str,
    path: &str,
    run: impl FnOnce(&mut Objects) -> Option<T>,
) -> Result<T> {
    let (latency, fails) = director::with(|it| it.backup_request()).unwrap_or_default();
    tokio::time::sleep(latency).await;
    let takes_effect = !fails || tokio::madsim::rand::random::<bool>();
    let result = takes_effect.then(|| OBJECTS.with_borrow_mut(run)).flatten();
    result.filter(|_| !fails).ok_or_else(|| BackupTargetError {
        operation,
        path: path.to_owned(),
        problem: if fails { "timed out" } else { "not found" }.to_owned(),
    })
}
