//! Aliases that keep the public names of earlier releases working.
//!
//! Each module here is glob-imported by the public module of the same name. Code in this workspace
//! uses only the current names.

pub(crate) mod world {
    #[doc(hidden)]
    pub use crate::world::Hooks as Eyes;
}

impl crate::faults::Faults {
    #[doc(hidden)]
    pub async fn rage(&mut self, cluster: &mut crate::cluster::Cluster) {
        self.inject(cluster).await;
    }
}

impl crate::options::Options {
    #[doc(hidden)]
    pub fn draw(seed: u64) -> Self {
        Self::sample(seed)
    }
}
