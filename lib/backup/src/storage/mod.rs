//! Where backups lie: a folder, or a bucket of S3.

mod bucket;
mod directory;
mod http;

use std::path::Path;

use bytes::Bytes;

use self::bucket::Bucket;
use self::directory::DirectoryTarget;
use crate::catalog::{Catalog, cluster_path};
use crate::head::{self, Heads};

/// How often the heads are listed when one of them disappears before it is read.
const LISTINGS_MAX: u32 = 3;

/// A place for objects, which appear whole or not at all.
#[derive(Clone, Debug)]
pub struct BackupTarget(Backend);

#[derive(Clone, Debug)]
enum Backend {
    Directory(DirectoryTarget),
    Bucket(Bucket),
}

/// What a place refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot {operation} {path}: {problem}")]
pub struct BackupTargetError {
    /// What was tried: `read`, `write`, `list`, `remove`.
    pub operation: &'static str,
    /// The object or directory.
    pub path: String,
    /// The place's own words.
    pub problem: String,
}

/// An object on its way. One that is dropped before its end leaves nothing behind that looks like an object.
#[derive(Debug)]
pub struct Upload(UploadBackend);

#[derive(Debug)]
enum UploadBackend {
    Directory(directory::FileUpload),
    Bucket(Box<bucket::BucketUpload>),
}

impl BackupTarget {
    /// The place at an address: a path, or `s3://BUCKET/PREFIX`, for which the environment has to say the rest. Nothing is
    /// asked of it yet.
    ///
    /// # Errors
    /// If the address is none, or the environment lacks something.
    pub fn open(address: &str) -> Result<Self, String> {
        if address.is_empty() {
            return Err(
                "the backup target is empty; give a directory or s3://BUCKET/PREFIX".to_owned(),
            );
        }
        let kind = match address.split_once("://") {
            None => Backend::Directory(DirectoryTarget::new(address.into())),
            Some(("s3", bucket)) => {
                Backend::Bucket(Bucket::new(bucket, |name| std::env::var(name).ok())?)
            }
            Some((scheme, _)) => {
                return Err(format!(
                    "{address}: unsupported scheme {scheme}; the backup target must be a \
                     directory or s3://BUCKET/PREFIX"
                ));
            }
        };
        Ok(Self(kind))
    }

    /// What lies there, of one cluster or of all.
    ///
    /// # Errors
    /// If the place does not answer.
    pub async fn catalog(&self, cluster: Option<u64>) -> Result<Catalog, BackupTargetError> {
        let prefix = cluster.map(cluster_path).unwrap_or_default();
        Ok(Catalog::new(self.list(&prefix).await?))
    }

    async fn list(&self, prefix: &str) -> Result<Vec<(String, u64)>, BackupTargetError> {
        match &self.0 {
            Backend::Directory(directory) => directory.list(prefix),
            Backend::Bucket(bucket) => bucket.list(prefix).await,
        }
    }

    /// Reads a cluster's heads, without listing its images and segments.
    ///
    /// # Errors
    /// If the target cannot be listed, or a head cannot be read.
    pub async fn heads(&self, cluster: u64) -> Result<Heads, BackupTargetError> {
        let prefix = format!("{}/{}", cluster_path(cluster), head::DIRECTORY);
        let mut listings = 0;
        'listing: loop {
            listings += 1;
            let mut objects = Vec::new();
            for (path, _) in self.list(&prefix).await? {
                if !head::is_head(&path) {
                    continue;
                }
                match self.read(&path).await {
                    Ok(content) => objects.push((path, content)),
                    // A successor has deleted it, and its own head may not be in this listing.
                    Err(_) if listings < LISTINGS_MAX && !self.contains(&path).await? => {
                        continue 'listing;
                    }
                    Err(error) => return Err(error),
                }
            }
            return Ok(Heads::new(objects));
        }
    }

    /// Whether an object exists.
    ///
    /// # Errors
    /// If the target does not respond.
    pub async fn contains(&self, path: &str) -> Result<bool, BackupTargetError> {
        match &self.0 {
            Backend::Directory(directory) => directory.contains(path),
            Backend::Bucket(bucket) => Ok(bucket.list(path).await?.iter().any(|it| it.0 == path)),
        }
    }

    /// Writes a small object.
    ///
    /// # Errors
    /// If the place does not take it; then it is not there.
    pub async fn put(&self, path: &str, content: Bytes) -> Result<(), BackupTargetError> {
        let mut upload = self.start_upload(path, content.len() as u64)?;
        upload.write(content).await?;
        upload.finish().await
    }

    /// Begins an object of this length.
    ///
    /// # Errors
    /// If the place does not take it.
    pub fn start_upload(&self, path: &str, bytes: u64) -> Result<Upload, BackupTargetError> {
        Ok(Upload(match &self.0 {
            Backend::Directory(directory) => {
                UploadBackend::Directory(directory.start_upload(path)?)
            }
            Backend::Bucket(bucket) => {
                UploadBackend::Bucket(Box::new(bucket.start_upload(path, bytes)))
            }
        }))
    }

    /// Reads a small object.
    ///
    /// # Errors
    /// If the place does not give all of it.
    pub async fn read(&self, path: &str) -> Result<Bytes, BackupTargetError> {
        match &self.0 {
            Backend::Directory(directory) => directory.read(path),
            Backend::Bucket(bucket) => bucket.read(path).await,
        }
    }

    /// Reads an object piece by piece.
    ///
    /// # Errors
    /// If the place does not give all of it, or with what `take` refuses.
    pub async fn fetch<E: From<BackupTargetError>>(
        &self,
        path: &str,
        on_chunk: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        match &self.0 {
            Backend::Directory(directory) => directory.fetch(path, on_chunk),
            Backend::Bucket(bucket) => bucket.fetch(path, on_chunk).await,
        }
    }

    /// Removes an object; one that is not there is fine.
    ///
    /// # Errors
    /// If it is still there.
    pub async fn remove(&self, path: &str) -> Result<(), BackupTargetError> {
        match &self.0 {
            Backend::Directory(directory) => directory.remove(path),
            Backend::Bucket(bucket) => bucket.remove(path).await,
        }
    }

    /// Removes what writers that did not come to their end have left of a cluster's objects in a folder. A bucket has a rule
    /// for that.
    ///
    /// # Errors
    /// If the place refuses.
    pub fn remove_stale_uploads(&self, cluster: u64) -> Result<(), BackupTargetError> {
        match &self.0 {
            Backend::Directory(directory) => directory.remove_stale_uploads(&cluster_path(cluster)),
            Backend::Bucket(_) => Ok(()),
        }
    }

    /// The folder, where it is one.
    pub fn directory(&self) -> Option<&Path> {
        match &self.0 {
            Backend::Directory(directory) => Some(directory.root()),
            Backend::Bucket(_) => None,
        }
    }
}

impl Upload {
    /// Adds the next bytes.
    ///
    /// # Errors
    /// If the place does not take them.
    pub async fn write(&mut self, content: Bytes) -> Result<(), BackupTargetError> {
        match &mut self.0 {
            UploadBackend::Directory(file_upload) => file_upload.write(&content),
            UploadBackend::Bucket(bucket_upload) => bucket_upload.write(content).await,
        }
    }

    /// Gives the object its name. Then it is durable.
    ///
    /// # Errors
    /// If the place does not take it.
    pub async fn finish(self) -> Result<(), BackupTargetError> {
        match self.0 {
            UploadBackend::Directory(file_upload) => file_upload.finish(),
            UploadBackend::Bucket(bucket_upload) => bucket_upload.finish().await,
        }
    }
}
