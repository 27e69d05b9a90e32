//! The Cluster service.

use quorate_proto::etcdserverpb as pb;

use super::Client;
#[cfg(doc)]
use crate::Code;
use crate::error::Result;

impl Client {
    /// Adds a member with the given peer URLs.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::InvalidArgument`] if a URL is invalid.
    /// - [`Code::FailedPrecondition`] if a URL is in use, or the cluster has too many learners.
    ///
    /// The cluster also rejects a change that would put its quorum at risk.
    pub async fn member_add<E: AsRef<str>, S: AsRef<[E]>>(
        &self,
        urls: S,
        options: Option<MemberAddOptions>,
    ) -> Result<MemberAddResponse> {
        let mut request = options.unwrap_or_default().request;
        request.peer_urls = urls.as_ref().iter().map(|it| it.as_ref().into()).collect();
        self.send(request).await
    }

    /// Permanently removes a member.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::NotFound`] if the member does not exist.
    ///
    /// The cluster also rejects a change that would put its quorum at risk.
    pub async fn member_remove(&self, id: u64) -> Result<MemberRemoveResponse> {
        self.send(pb::MemberRemoveRequest { id }).await
    }

    /// Replaces a member's peer URLs.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::NotFound`] if the member does not exist.
    /// - [`Code::InvalidArgument`] if a URL is invalid. etcd does not check this.
    /// - [`Code::FailedPrecondition`] if another member uses a URL.
    pub async fn member_update(
        &self,
        id: u64,
        urls: impl Into<Vec<String>>,
    ) -> Result<MemberUpdateResponse> {
        let peer_urls = urls.into();
        self.send(pb::MemberUpdateRequest { id, peer_urls }).await
    }

    /// Promotes a learner to a voter.
    ///
    /// # Errors
    /// In addition to the [common errors](crate::Client#errors):
    /// - [`Code::NotFound`] if the member does not exist.
    /// - [`Code::FailedPrecondition`] if the member is not a learner, or has not caught up.
    ///
    /// The cluster also rejects a change that would put its quorum at risk.
    pub async fn member_promote(&self, id: u64) -> Result<MemberPromoteResponse> {
        self.send(pb::MemberPromoteRequest { id }).await
    }

    /// Lists the members, with a linearizable read.
    ///
    /// # Errors
    /// Returns only the [common errors](crate::Client#errors).
    pub async fn member_list(&self) -> Result<MemberListResponse> {
        self.send(pb::MemberListRequest { linearizable: true })
            .await
    }
}

options! {
    member_add: MemberAddOptions(pb::MemberAddRequest) {
        /// Adds a learner instead of a voter.
        with_is_learner() => is_learner = true;
    }
}

responses! {
    member_add -> MemberAddResponse(pb::MemberAddResponse) {
        /// The new member.
        member: option<Member>,
        /// All members after the change.
        member_list = members: list<Member>,
    }
    member_remove -> MemberRemoveResponse(pb::MemberRemoveResponse) {
        /// All members after the change.
        members: list<Member>,
    }
    member_update -> MemberUpdateResponse(pb::MemberUpdateResponse) {
        /// All members after the change.
        members: list<Member>,
    }
    member_promote -> MemberPromoteResponse(pb::MemberPromoteResponse) {
        /// All members after the change.
        members: list<Member>,
    }
    member_list -> MemberListResponse(pb::MemberListResponse) {
        /// All members.
        members: list<Member>,
    }
}

messages! {
    /// An entry in the list of members.
    Member(pb::Member) {
        /// The member's ID.
        id: copy<u64>,
        /// The member's name, which is empty until its first start.
        name: text,
        /// The URLs for other members.
        peer_urls: list<String>,
        /// The URLs for clients.
        client_urls: list<String>,
        /// Whether the member is a learner.
        is_learner: copy<bool>,
    }
}
