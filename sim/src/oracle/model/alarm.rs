//! Alarms in the reference model: tracks the active alarms and rejects the requests that they
//! block.

use quorate_core::primitives::error::RequestError;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::request_op::Request;

use super::{Model, header};

impl Model {
    /// Returns the active alarms in the order in which members list them.
    pub fn alarms(&self) -> Vec<pb::AlarmMember> {
        let raised = self.alarms.iter();
        let raised = raised.map(|&(member_id, alarm)| pb::AlarmMember { member_id, alarm });
        raised.collect()
    }

    /// Returns whether an alarm of this type is active for any member.
    pub fn has_alarm(&self, alarm: pb::AlarmType) -> bool {
        let mut raised = self.alarms.iter();
        raised.any(|(_, other)| *other == alarm as i32)
    }

    pub(super) fn apply_alarm(&mut self, request: &pb::AlarmRequest) -> pb::AlarmResponse {
        let (member_id, alarm) = (request.member_id, request.alarm);
        let this = pb::AlarmMember { member_id, alarm };
        let is_none = alarm == pb::AlarmType::None as i32;
        let alarms = match request.action() {
            AlarmAction::Get => {
                let mut all = self.alarms();
                all.retain(|raised| is_none || raised.alarm == alarm);
                all
            }
            AlarmAction::Activate if is_none => Vec::new(),
            AlarmAction::Activate => {
                self.alarms.insert((member_id, alarm));
                vec![this]
            }
            AlarmAction::Deactivate => {
                let was_raised = self.alarms.remove(&(member_id, alarm));
                was_raised.then_some(this).into_iter().collect()
            }
        };
        pb::AlarmResponse {
            header: Some(header(self.revision)),
            alarms,
        }
    }

    /// Rejects a request that an active alarm forbids. A CORRUPT alarm forbids all key-value and
    /// lease writes. A NOSPACE alarm forbids the requests that need space.
    pub(super) fn check_alarms(
        &self,
        request: &pb::InternalRaftRequest,
    ) -> Result<(), RequestError> {
        if self.alarms.is_empty() {
            return Ok(());
        }
        let is_write = request.put.is_some()
            || request.txn.is_some()
            || request.delete_range.is_some()
            || request.compaction.is_some()
            || request.lease_grant.is_some()
            || request.lease_revoke.is_some();
        if is_write && self.has_alarm(pb::AlarmType::Corrupt) {
            return Err(RequestError::Corrupt);
        }
        if needs_space(request) && self.has_alarm(pb::AlarmType::Nospace) {
            return Err(RequestError::NoSpace);
        }
        Ok(())
    }
}

/// Returns whether a request could consume storage space: it is a put, a lease grant, or a
/// transaction that contains a put.
fn needs_space(request: &pb::InternalRaftRequest) -> bool {
    request.put.is_some()
        || request.lease_grant.is_some()
        || request.txn.as_ref().is_some_and(may_put)
}

fn may_put(txn: &pb::TxnRequest) -> bool {
    let operations = txn.success.iter().chain(&txn.failure);
    let mut requests = operations.filter_map(|operation| operation.request.as_ref());
    requests.any(|request| match request {
        Request::RequestPut(_) => true,
        Request::RequestTxn(txn) => may_put(txn),
        Request::RequestRange(_) | Request::RequestDeleteRange(_) => false,
    })
}

#[cfg(test)]
mod tests {
    use super::super::requests::*;
    use super::*;

    fn alarm(model: &mut Model, action: AlarmAction, alarm: pb::AlarmType) {
        let alarm = pb::AlarmRequest {
            action: action as i32,
            member_id: 7,
            alarm: alarm as i32,
        };
        let request = request(|it| it.alarm = Some(alarm));
        model.apply_request(1, &request).unwrap();
    }

    #[test]
    fn nospace_allows_deletes_and_corrupt_rejects_all_writes() {
        let (mut model, put, delete) = (Model::new(1), put("k", ""), delete("k", ""));
        alarm(&mut model, AlarmAction::Activate, pb::AlarmType::Nospace);
        assert_eq!(model.apply_request(2, &put), Err(RequestError::NoSpace));
        assert!(model.apply_request(3, &delete).is_ok());
        alarm(&mut model, AlarmAction::Activate, pb::AlarmType::Corrupt);
        assert_eq!(model.apply_request(4, &put), Err(RequestError::Corrupt));
        assert_eq!(model.apply_request(5, &delete), Err(RequestError::Corrupt));
        assert_eq!(model.alarms().len(), 2);
        alarm(&mut model, AlarmAction::Deactivate, pb::AlarmType::Corrupt);
        alarm(&mut model, AlarmAction::Deactivate, pb::AlarmType::Nospace);
        assert!(model.apply_request(6, &put).is_ok());
    }

    #[test]
    fn only_requests_that_may_put_need_space() {
        let otherwise = |request| txn(&[], &[], &[request]);
        assert!(needs_space(&otherwise(put("k", ""))));
        assert!(needs_space(&otherwise(otherwise(put("k", "")))));
        assert!(!needs_space(&otherwise(range("k", ""))));
        assert!(needs_space(&put("k", "")) && !needs_space(&delete("k", "")));
    }
}
