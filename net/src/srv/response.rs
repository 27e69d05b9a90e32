//! Parses a DNS response as leniently as Go's resolver does.
//!
//! hickory rejects a whole message for one invalid record, such as a second OPT record or an
//! additional section that a forwarder has cut short. This parser decodes only the records that
//! were requested.

use hickory_resolver::proto::op::{Header, Message, MessageType, Metadata, Query};
use hickory_resolver::proto::rr::rdata::{PTR, SRV};
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::proto::serialize::binary::{BinDecodable as _, BinDecoder};

/// The response to a query for SRV or PTR records.
#[derive(Debug)]
pub(super) struct Response {
    pub(super) metadata: Metadata,
    /// The answers of the requested type, or `None` if the answer section is malformed.
    pub(super) answers: Option<Vec<RData>>,
}

/// A record whose data has not been decoded.
struct RawRecord<'a> {
    kind: RecordType,
    ttl: u32,
    /// The whole message, at the position of the record's data, which may refer to earlier names.
    data: BinDecoder<'a>,
}

impl Response {
    /// Returns `None` unless `bytes` are a response to `request`.
    pub(super) fn parse(request: &Message, bytes: &[u8]) -> Option<Self> {
        let mut decoder = BinDecoder::new(bytes);
        let header = Header::read(&mut decoder).ok()?;
        let (mut metadata, counts) = (header.metadata, header.counts);
        let query = Query::read(&mut decoder).ok()?;
        let is_response = metadata.message_type == MessageType::Response
            && metadata.id == request.metadata.id
            && counts.queries == 1
            && request.queries.contains(&query);
        if !is_response {
            return None;
        }
        let answers = read_answers(&mut decoder, counts.answers, query.query_type());
        let mut remaining = std::iter::from_fn(|| RawRecord::read(&mut decoder));
        // The first byte of an OPT record's TTL extends the response code (RFC 6891).
        if let Some(options) = remaining.find(|it| it.kind == RecordType::OPT) {
            metadata.merge_response_code(options.ttl.to_be_bytes()[0]);
        }
        Some(Self { metadata, answers })
    }
}

fn read_answers(decoder: &mut BinDecoder<'_>, count: u16, kind: RecordType) -> Option<Vec<RData>> {
    let mut answers = Vec::new();
    for _ in 0..count {
        let mut record = RawRecord::read(decoder)?;
        match record.kind {
            other if other != kind => {}
            RecordType::SRV => answers.push(RData::SRV(SRV::read(&mut record.data).ok()?)),
            RecordType::PTR => answers.push(RData::PTR(PTR::read(&mut record.data).ok()?)),
            _ => {}
        }
    }
    Some(answers)
}

impl<'a> RawRecord<'a> {
    fn read(decoder: &mut BinDecoder<'a>) -> Option<Self> {
        let _owner = Name::read(decoder).ok()?;
        let kind = RecordType::read(decoder).ok()?;
        let _class = decoder.read_u16().ok()?;
        let ttl = decoder.read_u32().ok()?.unverified();
        let length = decoder.read_u16().ok()?.unverified();
        let data = decoder.clone(decoder.index().try_into().ok()?);
        decoder.read_slice(length.into()).ok()?;
        Some(Self { kind, ttl, data })
    }
}
