//! Where backups lie: a folder, or a bucket of S3.

mod bucket;
mod folder;
mod http;

use std::path::Path;

use bytes::Bytes;

use self::bucket::Bucket;
use self::folder::Folder;
use crate::catalog::{Catalog, cluster_path};
use crate::head::{self, Heads};

/// How often the heads are listed when one of them disappears before it is read.
const LISTINGS_MAX: u32 = 3;

/// A place for objects, which appear whole or not at all.
#[derive(Clone, Debug)]
pub struct Place(Kind);

#[derive(Clone, Debug)]
enum Kind {
    Folder(Folder),
    Bucket(Bucket),
}

/// What a place refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot {operation} {path}: {problem}")]
pub struct PlaceError {
    /// What was tried: `read`, `write`, `list`, `remove`.
    pub operation: &'static str,
    /// The object or directory.
    pub path: String,
    /// The place's own words.
    pub problem: String,
}

/// An object on its way. One that is dropped before its end leaves nothing behind that looks like an object.
#[derive(Debug)]
pub struct Upload(Sending);

#[derive(Debug)]
enum Sending {
    Folder(folder::Writing),
    Bucket(Box<bucket::Sending>),
}

impl Place {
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
            None => Kind::Folder(Folder::new(address.into())),
            Some(("s3", bucket)) => {
                Kind::Bucket(Bucket::new(bucket, |name| std::env::var(name).ok())?)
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
    pub async fn catalog(&self, cluster: Option<u64>) -> Result<Catalog, PlaceError> {
        let prefix = cluster.map(cluster_path).unwrap_or_default();
        Ok(Catalog::new(self.list(&prefix).await?))
    }

    async fn list(&self, prefix: &str) -> Result<Vec<(String, u64)>, PlaceError> {
        match &self.0 {
            Kind::Folder(folder) => folder.list(prefix),
            Kind::Bucket(bucket) => bucket.list(prefix).await,
        }
    }

    /// Reads a cluster's heads, without listing its images and segments.
    ///
    /// # Errors
    /// If the target cannot be listed, or a head cannot be read.
    pub async fn heads(&self, cluster: u64) -> Result<Heads, PlaceError> {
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
    pub async fn contains(&self, path: &str) -> Result<bool, PlaceError> {
        match &self.0 {
            Kind::Folder(folder) => folder.contains(path),
            Kind::Bucket(bucket) => Ok(bucket.list(path).await?.iter().any(|it| it.0 == path)),
        }
    }

    /// Writes a small object.
    ///
    /// # Errors
    /// If the place does not take it; then it is not there.
    pub async fn put(&self, path: &str, content: Bytes) -> Result<(), PlaceError> {
        let mut upload = self.begin(path, content.len() as u64)?;
        upload.write(content).await?;
        upload.finish().await
    }

    /// Begins an object of this length.
    ///
    /// # Errors
    /// If the place does not take it.
    pub fn begin(&self, path: &str, bytes: u64) -> Result<Upload, PlaceError> {
        Ok(Upload(match &self.0 {
            Kind::Folder(folder) => Sending::Folder(folder.begin(path)?),
            Kind::Bucket(bucket) => Sending::Bucket(Box::new(bucket.begin(path, bytes))),
        }))
    }

    /// Reads a small object.
    ///
    /// # Errors
    /// If the place does not give all of it.
    pub async fn read(&self, path: &str) -> Result<Bytes, PlaceError> {
        match &self.0 {
            Kind::Folder(folder) => folder.read(path),
            Kind::Bucket(bucket) => bucket.read(path).await,
        }
    }

    /// Reads an object piece by piece.
    ///
    /// # Errors
    /// If the place does not give all of it, or with what `take` refuses.
    pub async fn fetch<E: From<PlaceError>>(
        &self,
        path: &str,
        take: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        match &self.0 {
            Kind::Folder(folder) => folder.fetch(path, take),
            Kind::Bucket(bucket) => bucket.fetch(path, take).await,
        }
    }

    /// Removes an object; one that is not there is fine.
    ///
    /// # Errors
    /// If it is still there.
    pub async fn remove(&self, path: &str) -> Result<(), PlaceError> {
        match &self.0 {
            Kind::Folder(folder) => folder.remove(path),
            Kind::Bucket(bucket) => bucket.remove(path).await,
        }
    }

    /// Removes what writers that did not come to their end have left of a cluster's objects in a folder. A bucket has a rule
    /// for that.
    ///
    /// # Errors
    /// If the place refuses.
    pub fn sweep(&self, cluster: u64) -> Result<(), PlaceError> {
        match &self.0 {
            Kind::Folder(folder) => folder.sweep(&cluster_path(cluster)),
            Kind::Bucket(_) => Ok(()),
        }
    }

    /// The folder, where it is one.
    pub fn folder(&self) -> Option<&Path> {
        match &self.0 {
            Kind::Folder(folder) => Some(folder.root()),
            Kind::Bucket(_) => None,
        }
    }
}

impl Upload {
    /// Adds the next bytes.
    ///
    /// # Errors
    /// If the place does not take them.
    pub async fn write(&mut self, content: Bytes) -> Result<(), PlaceError> {
        match &mut self.0 {
            Sending::Folder(writing) => writing.write(&content),
            Sending::Bucket(sending) => sending.write(content).await,
        }
    }

    /// Gives the object its name. Then it is durable.
    ///
    /// # Errors
    /// If the place does not take it.
    pub async fn finish(self) -> Result<(), PlaceError> {
        match self.0 {
            Sending::Folder(writing) => writing.finish(),
            Sending::Bucket(sending) => sending.finish().await,
        }
    }
}
