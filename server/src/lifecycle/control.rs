//! The channel between a running member and its owner.

use tokio::sync::watch;

use super::listeners::BoundUrls;
use crate::io::IoThreadSender;

/// Carries the owner's stop request to a member, and the member's stage to the owner.
#[derive(Debug, Default)]
pub(crate) struct Control {
    stop: watch::Sender<bool>,
    pub(crate) stage: watch::Sender<Stage>,
    /// Set on each start, before the member is ready.
    pub(crate) urls: watch::Sender<BoundUrls>,
}

#[derive(Clone, Debug, Default)]
pub(crate) enum Stage {
    #[default]
    Starting,
    /// The member serves clients on these threads.
    Ready(Vec<IoThreadSender>),
    Stopping,
}

impl Control {
    pub(crate) fn request_stop(&self) {
        self.stop.send_replace(true);
    }

    pub(crate) async fn stop_requested(&self) {
        // `self` keeps the channel open.
        let _ = self.stop.subscribe().wait_for(|stop| *stop).await;
    }

    pub(crate) fn enter(&self, stage: Stage) {
        self.stage.send_replace(stage);
    }
}
