//! The backup target: an object store backed by a directory or an S3 bucket, with optional
//! encryption.

mod bucket;
mod directory;
mod encryption;
mod http;

use std::path::Path;

use bytes::Bytes;

use self::bucket::Bucket;
use self::directory::DirectoryTarget;
use self::encryption::{Encryption, Encryptor, Role};
use crate::catalog::{Catalog, cluster_path};
use crate::head::Heads;
use crate::moment::Moment;
use crate::store::{BackupTargetError, ObjectStore, read_catalog, read_heads};

/// A directory or S3 bucket that stores backup objects. Each object is written atomically.
#[derive(Clone, Debug)]
pub struct BackupTarget {
    backend: Backend,
    encryption: Encryption,
}

#[derive(Clone, Debug)]
enum Backend {
    Directory(DirectoryTarget),
    Bucket(Bucket),
}

/// An upload in progress. Dropping it before [`Upload::finish`] leaves no partial object visible.
#[derive(Debug)]
pub struct Upload {
    backend: UploadBackend,
    encryptor: Option<Box<Encryptor>>,
}

#[derive(Debug)]
enum UploadBackend {
    Directory(directory::FileUpload),
    Bucket(Box<bucket::BucketUpload>),
}

impl BackupTarget {
    /// Opens a directory path or `s3://BUCKET/PREFIX`. Other S3 settings come from environment
    /// variables. The target is not accessed until the first operation.
    ///
    /// # Errors
    /// Fails if the address is invalid, or if an S3 setting is missing or invalid.
    pub fn open(address: &str) -> Result<Self, String> {
        if address.is_empty() {
            return Err(
                "the backup target is empty; give a directory or s3://BUCKET/PREFIX".to_owned(),
            );
        }
        let backend = match address.split_once("://") {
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
        Ok(Self {
            backend,
            encryption: Encryption::default(),
        })
    }

    /// Encrypts uploads with the first key in a file from `age-keygen`, and uses only the objects
    /// that one of the file's keys authenticates. Read an object by the path that a listing gives.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or holds anything but keys and comments.
    pub fn with_key_file(mut self, path: &str) -> Result<Self, String> {
        if path.contains("AGE-SECRET-KEY-") {
            return Err("is a key; store it in a file, and give that file's path".to_owned());
        }
        let loaded = self.encryption.load_keys(Path::new(path));
        loaded.map_err(|problem| format!("{path:?}: {problem}"))?;
        Ok(self)
    }

    /// Returns the IDs of the keys, as they appear in object names. The first key encrypts.
    pub fn key_ids(&self) -> Vec<&str> {
        self.encryption.key_ids()
    }

    /// Lets a leader continue and expire the backup from before encryption was turned on.
    #[must_use]
    pub fn for_writer(mut self) -> Self {
        self.encryption.role = Role::Writer;
        self
    }

    /// Uses unencrypted objects too, which cannot be authenticated.
    #[must_use]
    pub fn allowing_unencrypted(mut self) -> Self {
        self.encryption.role = Role::UnencryptedReader;
        self
    }

    /// Omits the backups of other clusters if their key is missing, instead of failing.
    #[must_use]
    pub fn for_cluster(mut self, id: u64) -> Self {
        self.encryption.cluster = Some(id);
        self
    }

    /// Describes the objects that were ignored since the last call, for lack of authentication.
    pub fn take_warnings(&self) -> Vec<String> {
        self.encryption.take_warnings()
    }

    /// Returns the time of the newest unencrypted object that a listing of `cluster` has ignored.
    pub fn newest_unencrypted(&self, cluster: u64) -> Option<Moment> {
        self.encryption.newest_unencrypted(cluster)
    }

    /// Returns the time of the newest encrypted object that a listing without a key has ignored.
    pub fn newest_undecryptable(&self, cluster: u64) -> Option<Moment> {
        self.encryption.newest_undecryptable(cluster)
    }

    /// Returns each cluster of which a listing has ignored objects, with the time of the newest.
    pub fn ignored_clusters(&self) -> Vec<(u64, Moment)> {
        self.encryption.ignored_clusters()
    }

    /// Lists the backups of one cluster, or of all clusters if `cluster` is `None`.
    ///
    /// # Errors
    /// Fails if the target cannot be listed.
    pub async fn catalog(&self, cluster: Option<u64>) -> Result<Catalog, BackupTargetError> {
        read_catalog(self, cluster).await
    }

    /// Reads the *heads* of a cluster: the records in which its leaders store their backup
    /// progress. Does not list the cluster's snapshots and log segments.
    ///
    /// # Errors
    /// Fails if the backup target cannot be listed, or a record cannot be read.
    pub async fn heads(&self, cluster: u64) -> Result<Heads, BackupTargetError> {
        read_heads(self, cluster).await
    }

    /// Returns whether an object exists.
    ///
    /// # Errors
    /// Fails if the target cannot be accessed.
    pub async fn contains(&self, path: &str) -> Result<bool, BackupTargetError> {
        let path = &*self.encryption.stored_path(path);
        match &self.backend {
            Backend::Directory(directory) => directory.contains(path),
            Backend::Bucket(bucket) => Ok(bucket.list(path).await?.iter().any(|it| it.0 == path)),
        }
    }

    /// Writes a small object atomically.
    ///
    /// # Errors
    /// Fails if the write fails. A partial object is never visible.
    pub async fn put(&self, path: &str, content: Bytes) -> Result<(), BackupTargetError> {
        let mut upload = self.start_upload(path, content.len() as u64)?;
        upload.write(content).await?;
        upload.finish().await
    }

    /// Starts a streaming upload to `path`. `bytes` is the size of the object.
    ///
    /// # Errors
    /// Fails if the backup target is a local directory, and the object's parent directory or
    /// temporary file cannot be created.
    pub fn start_upload(&self, path: &str, bytes: u64) -> Result<Upload, BackupTargetError> {
        let encryptor = self.encryption.encryptor(path, bytes);
        let stored = encryptor.as_ref().map(|it| (it.path.as_str(), it.bytes));
        let (path, bytes) = stored.unwrap_or((path, bytes));
        let backend = match &self.backend {
            Backend::Directory(directory) => {
                UploadBackend::Directory(directory.start_upload(path)?)
            }
            Backend::Bucket(bucket) => {
                UploadBackend::Bucket(Box::new(bucket.start_upload(path, bytes)))
            }
        };
        Ok(Upload { backend, encryptor })
    }

    /// Reads a whole object into memory. Use [`Self::fetch`] for large objects.
    ///
    /// # Errors
    /// Fails if the object cannot be read completely.
    pub async fn read(&self, path: &str) -> Result<Bytes, BackupTargetError> {
        let stored = match &self.backend {
            Backend::Directory(directory) => directory.read(path)?,
            Backend::Bucket(bucket) => bucket.read(path).await?,
        };
        self.encryption.decrypt(path, stored).await
    }

    /// Streams an object, passing each chunk to `on_chunk`.
    ///
    /// # Errors
    /// Fails if the object cannot be read completely, or if `on_chunk` returns an error.
    pub async fn fetch<E: From<BackupTargetError>>(
        &self,
        path: &str,
        mut on_chunk: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(mut decryptor) = self.encryption.decryptor(path)? else {
            return self.fetch_stored(path, on_chunk).await;
        };
        self.fetch_stored(path, |chunk| decryptor.update(chunk, &mut on_chunk))
            .await?;
        decryptor.finish(on_chunk)
    }

    async fn fetch_stored<E: From<BackupTargetError>>(
        &self,
        path: &str,
        on_chunk: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        match &self.backend {
            Backend::Directory(directory) => directory.fetch(path, on_chunk),
            Backend::Bucket(bucket) => bucket.fetch(path, on_chunk).await,
        }
    }

    /// Deletes an object. Deleting a missing object succeeds.
    ///
    /// # Errors
    /// Fails if the object cannot be deleted.
    pub async fn remove(&self, path: &str) -> Result<(), BackupTargetError> {
        for path in self.encryption.paths_to_remove(path) {
            match &self.backend {
                Backend::Directory(directory) => directory.remove(&path)?,
                Backend::Bucket(bucket) => bucket.remove(&path).await?,
            }
        }
        Ok(())
    }

    /// Deletes the temporary files that interrupted uploads left in a cluster's directory. Does
    /// nothing for an S3 bucket, where a lifecycle rule must remove incomplete uploads.
    ///
    /// # Errors
    /// Fails if the directory cannot be listed or a file cannot be deleted.
    pub fn remove_stale_uploads(&self, cluster: u64) -> Result<(), BackupTargetError> {
        match &self.backend {
            Backend::Directory(directory) => directory.remove_stale_uploads(&cluster_path(cluster)),
            Backend::Bucket(_) => Ok(()),
        }
    }

    /// Returns the root directory, whose files can be read directly. Returns `None` if the target
    /// is an S3 bucket or has a key file.
    pub fn directory(&self) -> Option<&Path> {
        match &self.backend {
            Backend::Directory(directory) if !self.encryption.has_keys() => Some(directory.root()),
            _ => None,
        }
    }

    /// Returns whether requests block the calling thread, as those to a directory do.
    pub fn is_blocking(&self) -> bool {
        matches!(self.backend, Backend::Directory(_))
    }
}

impl ObjectStore for BackupTarget {
    async fn list(&self, prefix: &str) -> Result<Vec<(String, u64)>, BackupTargetError> {
        self.encryption.filter(match &self.backend {
            Backend::Directory(directory) => directory.list(prefix)?,
            Backend::Bucket(bucket) => bucket.list(prefix).await?,
        })
    }

    async fn read(&self, path: &str) -> Result<Bytes, BackupTargetError> {
        Self::read(self, path).await
    }

    async fn contains(&self, path: &str) -> Result<bool, BackupTargetError> {
        Self::contains(self, path).await
    }

    async fn put(&self, path: &str, content: Bytes) -> Result<(), BackupTargetError> {
        Self::put(self, path, content).await
    }

    async fn remove(&self, path: &str) -> Result<(), BackupTargetError> {
        Self::remove(self, path).await
    }
}

impl Upload {
    /// Appends `content` to the object.
    ///
    /// # Errors
    /// Fails if the target rejects the write or cannot be reached.
    pub async fn write(&mut self, content: Bytes) -> Result<(), BackupTargetError> {
        let stored = match &mut self.encryptor {
            Some(encryptor) => encryptor.update(&content),
            None => Some(content),
        };
        match stored {
            Some(stored) => self.write_stored(stored).await,
            None => Ok(()),
        }
    }

    /// Publishes the object under its final name. The object is durable once this returns.
    ///
    /// # Errors
    /// Fails if the target rejects the write or cannot be reached.
    pub async fn finish(mut self) -> Result<(), BackupTargetError> {
        if let Some(encryptor) = self.encryptor.take() {
            self.write_stored(encryptor.finish()?).await?;
        }
        match self.backend {
            UploadBackend::Directory(file_upload) => file_upload.finish(),
            UploadBackend::Bucket(bucket_upload) => bucket_upload.finish().await,
        }
    }

    async fn write_stored(&mut self, stored: Bytes) -> Result<(), BackupTargetError> {
        match &mut self.backend {
            UploadBackend::Directory(file_upload) => file_upload.write(&stored),
            UploadBackend::Bucket(bucket_upload) => bucket_upload.write(stored).await,
        }
    }
}
