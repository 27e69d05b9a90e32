//! Keys as a tree: what lies directly below a prefix, without reading what lies deeper.
//!
//! ```text
//!   /fleet/a/1  /fleet/a/2  ...  /fleet/b/1  ...
//!   └ read a few ┘ jump over a/ ┘└ read a few
//! ```
//!
//! etcd counts the whole range that it is asked for, however few keys it returns. So a range ends near where the next
//! entry is likely to be, and reaches further only if nothing was there.

use std::time::{Duration, Instant};

use quorate_net::client::{Client, ClientError};
use quorate_proto::etcdserverpb as pb;

use crate::range::{NO_END, prefix_end};

/// So many keys are read at once, without jumps.
const WHOLE_MAX: i64 = 20_000;
/// Keys in the first answer, and after a jump.
const PAGE_MIN: i64 = 32;
const PAGE_MAX: i64 = 4096;
/// Entries in one answer, about.
const ENTRIES_MAX: usize = 10_000;
/// An answer with fewer entries is given after this time; the rest follows in others.
const PATIENCE: Duration = Duration::from_millis(150);
/// The same for the first one, while the folder is still shown empty.
const PATIENCE_AT_FIRST: Duration = Duration::from_millis(20);
/// How far a range reaches beyond a byte, before it begins at the byte before.
const WIDTHS: [u8; 4] = [2, 8, 32, 255];
/// Counts that one transaction asks for; etcd takes 128 operations.
const COUNTS_MAX: usize = 64;

/// What to list.
#[derive(Clone, Debug, Default)]
pub(crate) struct Wanted {
    pub(crate) prefix: Vec<u8>,
    /// Never empty.
    pub(crate) separator: Vec<u8>,
    /// The entry to go on after.
    pub(crate) after: Option<Vec<u8>>,
    /// 0 is the present one.
    pub(crate) revision: i64,
    /// The first key of the folder at this revision, if it is known: finding it is the slow part before very many keys.
    pub(crate) first: Option<Vec<u8>>,
}

/// Some entries of a folder, in order.
#[derive(Debug)]
pub(crate) struct Listed {
    pub(crate) revision: i64,
    /// Without the prefix. One that ends with the separator is a folder, any other one a key; the key that is the prefix
    /// itself is an empty one.
    pub(crate) entries: Vec<Vec<u8>>,
    pub(crate) has_more: bool,
    /// The first key, if there are so many that it is worth remembering.
    pub(crate) first: Option<Vec<u8>>,
}

/// Lists a folder, or a part of it.
pub(crate) async fn list(client: &Client, wanted: &Wanted) -> Result<Listed, ClientError> {
    assert!(!wanted.separator.is_empty(), "checked by the callers");
    let began = Instant::now();
    let mut listed = Listed {
        revision: wanted.revision,
        entries: Vec::new(),
        has_more: false,
        first: None,
    };
    let Some(mut place) = Place::after(wanted) else {
        return Ok(listed);
    };
    if let (None, Some(first)) = (&wanted.after, &wanted.first)
        && let Some(rest) = first.strip_prefix(&wanted.prefix[..])
        && let entry = entry_of(rest, &wanted.separator)
        && entry.ends_with(&wanted.separator)
    {
        listed.entries.push(entry.to_vec());
        listed.first = Some(first.clone());
        match behind([&wanted.prefix[..], entry].concat(), true) {
            Some(next) => place = place.look_once(next),
            None => return Ok(listed),
        }
    }
    let end = end_of(&wanted.prefix);
    let mut limit = PAGE_MIN;
    loop {
        let horizon = place.horizon(wanted.prefix.len());
        let page = client.range(pb::RangeRequest {
            key: place.from.clone().into(),
            range_end: horizon.clone().unwrap_or_else(|| end.clone()).into(),
            limit,
            revision: listed.revision,
            keys_only: true,
            ..pb::RangeRequest::default()
        });
        let page = page.await?;
        if listed.revision == 0 {
            // All that follows is of the same moment.
            listed.revision = page.header.map_or(0, |header| header.revision);
        }
        let before = listed.entries.len();
        let is_begin = before == 0 && wanted.after.is_none();
        if is_begin && horizon.is_none() && page.count > WHOLE_MAX {
            listed.first = page.kvs.first().map(|kv| kv.key.to_vec());
        }
        for kv in &page.kvs {
            let entry = entry_of(&kv.key[wanted.prefix.len()..], &wanted.separator);
            if listed.entries.last().is_none_or(|last| last != entry) {
                listed.entries.push(entry.to_vec());
            }
        }
        let found = listed.entries.len() - before;
        match (page.more, horizon) {
            (false, None) => return Ok(listed),
            (false, Some(horizon)) => place.go_to(horizon),
            (true, horizon) => {
                let last = listed.entries.last().expect("a full page has keys");
                let is_jump = last.ends_with(&wanted.separator);
                let key = [&wanted.prefix[..], last].concat();
                let Some(next) = behind(key, is_jump) else {
                    return Ok(listed);
                };
                let is_small = horizon.is_none() && page.count <= WHOLE_MAX;
                let is_dense = found * 4 > page.kvs.len();
                place = place.jump(next, found > 1, if is_small { 0 } else { usize::MAX });
                limit = match (is_small, is_dense) {
                    (true, _) => WHOLE_MAX,
                    (false, true) => (limit * 4).min(PAGE_MAX),
                    (false, false) => PAGE_MIN,
                };
            }
        }
        let patience = match wanted.after {
            None => PATIENCE_AT_FIRST,
            Some(_) => PATIENCE,
        };
        // One entry tells little, and what is left of a small folder comes at once.
        let is_worth_it = listed.entries.len() > 1 && place.horizons > 0;
        let is_late = is_worth_it && began.elapsed() > patience;
        if listed.entries.len() >= ENTRIES_MAX || is_late {
            listed.has_more = true;
            return Ok(listed);
        }
    }
}

/// How many keys there are below each prefix, itself included.
pub(crate) async fn counts(
    client: &Client,
    prefixes: &[Vec<u8>],
    revision: i64,
) -> Result<Vec<i64>, ClientError> {
    let mut counts = Vec::with_capacity(prefixes.len());
    for some in prefixes.chunks(COUNTS_MAX) {
        let count = |prefix: &Vec<u8>| pb::RequestOp {
            request: Some(pb::request_op::Request::RequestRange(pb::RangeRequest {
                key: first_of(prefix).into(),
                range_end: end_of(prefix).into(),
                count_only: true,
                revision,
                ..pb::RangeRequest::default()
            })),
        };
        let request = pb::TxnRequest {
            success: some.iter().map(count).collect(),
            ..pb::TxnRequest::default()
        };
        let answer = client.txn(request).await?;
        counts.extend(
            answer
                .responses
                .iter()
                .map(|response| match &response.response {
                    Some(pb::response_op::Response::ResponseRange(range)) => range.count,
                    _ => 0,
                }),
        );
    }
    Ok(counts)
}

/// The first key that may have a prefix; no range begins with nothing.
pub(crate) fn first_of(prefix: &[u8]) -> Vec<u8> {
    if prefix.is_empty() {
        vec![0]
    } else {
        prefix.to_vec()
    }
}

/// The end of the range of a prefix.
pub(crate) fn end_of(prefix: &[u8]) -> Vec<u8> {
    if prefix.is_empty() {
        NO_END.to_vec()
    } else {
        prefix_end(prefix)
    }
}

/// The part of a key, whose prefix is gone, that is shown in its folder.
fn entry_of<'k>(rest: &'k [u8], separator: &[u8]) -> &'k [u8] {
    let mut windows = rest.windows(separator.len());
    match windows.position(|window| window == separator) {
        Some(position) => &rest[..position + separator.len()],
        None => rest,
    }
}

/// Where to go on behind a key, or behind everything in a folder; nowhere behind the last possible key.
fn behind(mut key: Vec<u8>, is_folder: bool) -> Option<Vec<u8>> {
    if is_folder {
        return Some(prefix_end(&key)).filter(|end| end != NO_END);
    }
    key.push(0);
    Some(key)
}

/// How far a listing is.
#[derive(Debug)]
struct Place {
    /// The first key that was not looked at.
    from: Vec<u8>,
    /// Where the last entry ended: what horizons are measured from.
    anchor: Vec<u8>,
    /// The number of the horizon; each lies further away than the one before.
    reach: usize,
    /// Ranges that may end at a horizon; the next one ends with the folder. None where few keys are left.
    horizons: usize,
}

impl Place {
    fn after(wanted: &Wanted) -> Option<Self> {
        let from = match &wanted.after {
            None => first_of(&wanted.prefix),
            Some(entry) => {
                let is_folder = entry.ends_with(&wanted.separator);
                behind([&wanted.prefix[..], entry].concat(), is_folder)?
            }
        };
        Some(Self {
            anchor: from.clone(),
            from,
            reach: 0,
            horizons: if wanted.after.is_none() {
                0
            } else {
                usize::MAX
            },
        })
    }

    fn jump(&self, to: Vec<u8>, keeps_reach: bool, horizons: usize) -> Self {
        Self {
            anchor: to.clone(),
            from: to,
            reach: if keeps_reach { self.reach } else { 0 },
            horizons,
        }
    }

    /// Behind an entry that may be the only one, or the first of very many: one look at names that differ in the last
    /// letter is cheap, many would be slow before a server far away.
    fn look_once(&self, to: Vec<u8>) -> Self {
        Self {
            reach: WIDTHS.len() - 1,
            ..self.jump(to, false, 1)
        }
    }

    fn go_to(&mut self, horizon: Vec<u8>) {
        self.from = horizon;
        self.reach += 1;
        self.horizons -= 1;
    }

    /// The end of the next range; none if it is the folder's own. `floor` is the length of the folder's prefix.
    fn horizon(&mut self, floor: usize) -> Option<Vec<u8>> {
        if self.horizons == 0 {
            return None;
        }
        loop {
            let depth = (self.anchor.len()).checked_sub(2 + self.reach / WIDTHS.len())?;
            if depth < floor {
                return None;
            }
            let width = WIDTHS[self.reach % WIDTHS.len()];
            let horizon = match self.anchor[depth].checked_add(width) {
                Some(byte) => [&self.anchor[..depth], &[byte]].concat(),
                None if depth == floor => return None,
                None => prefix_end(&self.anchor[..depth]),
            };
            if horizon > self.from {
                return Some(horizon);
            }
            if horizon == NO_END {
                return None;
            }
            self.reach += 1;
        }
    }
}

#[cfg(test)]
mod tests;
