//! Searches key names, and streams the matches as newline-delimited JSON.

use std::sync::Arc;

use quorate_net::client::Client;
use quorate_proto::etcdserverpb as pb;
use serde::{Deserialize, Serialize};

use super::octets::Octets;
use super::response::{ApiError, Body, BodySender, stream_lines};
use crate::range::{NO_END, continue_after, prefix_end, range_start};

/// Number of keys per range request during a scan. etcd counts all remaining keys in the range on
/// every request, so smaller pages would make the whole scan slower.
pub(super) const SEARCH_PAGE_KEYS: i64 = 50_000;

/// A request to search a key range. A key matches if it contains `text`, ignoring case.
#[derive(Debug, Deserialize)]
pub(crate) struct SearchRequest {
    /// The page's prefix filter. The user may lack permission to read the keys outside it.
    within: Octets,
    from: Octets,
    /// The exclusive end of the range that starts at `from`. If it is `None`, the range is all keys
    /// with the prefix `from`. If it is empty, the range has no upper bound.
    to: Option<Octets>,
    text: String,
    revision: i64,
    limit: usize,
}

#[derive(Debug, Default, Serialize)]
struct SearchProgress {
    keys: Vec<Octets>,
    /// Number of keys scanned so far.
    searched: i64,
    /// Number of keys in the range.
    total: i64,
    done: bool,
}

impl SearchRequest {
    /// Returns the `(key, range_end)` to scan, or `None` if that range is empty.
    fn range(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        let start = range_start(&self.from.0).max(range_start(&self.within.0));
        let end = match &self.to {
            None => prefix_end(&self.from.0),
            Some(to) if to.0.is_empty() => NO_END.to_vec(),
            Some(to) => to.0.clone(),
        };
        let ends = [end, prefix_end(&self.within.0)].into_iter();
        match ends.filter(|end| end != NO_END).min() {
            None => Some((start, NO_END.to_vec())),
            Some(end) => (start < end).then_some((start, end)),
        }
    }
}

/// Streams the keys that match `query`. Stops at the query's limit or at the end of the key range.
pub(crate) fn search(client: Arc<Client>, query: SearchRequest) -> Body {
    stream_lines(|sender| async move { stream_matches(&client, &query, &sender).await })
}

async fn stream_matches(
    client: &Client,
    query: &SearchRequest,
    sender: &BodySender,
) -> Result<(), ApiError> {
    let Some((start, end)) = query.range() else {
        let nothing = SearchProgress {
            done: true,
            ..SearchProgress::default()
        };
        return Ok(sender.send_line(&nothing).await?);
    };
    let text = fold_case(query.text.as_bytes());
    let mut request = pb::RangeRequest {
        key: start.into(),
        range_end: end.into(),
        revision: query.revision,
        // An empty search text matches every key, so fetch only the number of results requested.
        limit: if text.is_empty() {
            i64::try_from(query.limit).unwrap_or(SEARCH_PAGE_KEYS)
        } else {
            SEARCH_PAGE_KEYS
        },
        keys_only: true,
        ..pb::RangeRequest::default()
    };
    let (mut searched, mut found) = (0, 0);
    loop {
        let page = client.range(request.clone()).await?;
        let total = searched + page.count;
        searched += page.kvs.len() as i64;
        continue_after(&page, &mut request);
        let keys = page.kvs.into_iter().map(|kv| Octets(kv.key.into()));
        let keys = keys.filter(|key| fold_case(&key.0).contains(&text));
        let keys: Vec<Octets> = keys.take(query.limit - found).collect();
        found += keys.len();
        let done = !page.more || found == query.limit;
        let line = SearchProgress {
            keys,
            searched,
            total,
            done,
        };
        sender.send_line(&line).await?;
        if done {
            return Ok(());
        }
    }
}

/// Maps texts that differ only in case to the same text, as `foldCase` in the page does.
///
/// Lowercasing alone would keep `ß` apart from `ss`, and `ς` from `σ`. The Turkish `İ` lowercases
/// to an `i` with a combining dot.
fn fold_case(bytes: &[u8]) -> String {
    let lowercase = String::from_utf8_lossy(bytes).to_lowercase();
    lowercase.replace("i\u{307}", "i").to_uppercase()
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;
    use crate::console::mock_kv::{MockKv, REVISION};

    #[tokio::test]
    async fn search_reads_every_page_at_one_revision() {
        let keys = (0..=SEARCH_PAGE_KEYS).map(|number| format!("/{number:05}").into_bytes());
        let mock = MockKv::new(keys, 0);
        let client = Arc::new(mock.serve().await);
        // Each search reads two pages. A search at revision 3 reads both at that revision. A search
        // at revision 0 (latest) must read its second page at the revision that the first response
        // reported.
        for (revision, expected) in [(3, [3, 3]), (0, [0, REVISION])] {
            let query = SearchRequest {
                within: Octets::default(),
                from: Octets(b"/".to_vec()),
                to: None,
                text: "no match".to_owned(),
                revision,
                limit: 1,
            };
            search(Arc::clone(&client), query).collect().await.unwrap();
            let requested = std::mem::take(&mut *mock.requested_revisions.lock().unwrap());
            assert_eq!(requested, expected);
        }
    }

    #[test]
    fn search_ignores_case_in_any_script() {
        let contains =
            |key: &str, text: &str| fold_case(key.as_bytes()).contains(&fold_case(text.as_bytes()));
        for (key, text) in [
            ("/app/Frontend", "front"),
            ("/École", "école"),
            ("/Москва", "МОСК"),
            ("/οδοσήμανση", "ΟΔΟΣ"),
            ("/Straße", "STRASSE"),
            ("/İzmir", "izmir"),
        ] {
            assert!(contains(key, text), "{text} in {key}");
        }
        assert!(!contains("/École", "ecole"));
        assert!(fold_case(b"\xffa\xfe").contains('A'));
    }
}
