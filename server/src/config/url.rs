//! Parses `--initial-cluster`, and re-exports the URL type that flags use.
//!
//! The URL type is defined in `quorate-core`, because the cluster membership there also stores
//! URLs.

use std::collections::{BTreeMap, BTreeSet};

pub(super) use quorate_core::state::member::url::sort;
pub use quorate_core::state::member::url::{Scheme, Url, texts};

/// Parses `name=url,name=url` into sorted URLs by member name. A name repeats if the member has
/// several URLs.
///
/// # Errors
/// Returns etcd's error message for the first invalid URL.
pub(crate) fn parse_cluster(text: &str) -> Result<BTreeMap<String, Vec<Url>>, String> {
    let mut cluster = BTreeMap::<String, Vec<Url>>::new();
    for pair in text.split(',').filter(|pair| !pair.is_empty()) {
        let (name, url) = pair.split_once('=').unwrap_or((pair, ""));
        let url = Url::parse(url)?;
        cluster.entry(name.to_owned()).or_default().push(url);
    }
    for urls in cluster.values_mut() {
        sort(urls);
    }
    Ok(cluster)
}

/// Whether any URL is listed more than once in a parsed cluster.
pub(crate) fn has_duplicate_url(cluster: &BTreeMap<String, Vec<Url>>) -> bool {
    let mut seen = BTreeSet::new();
    let mut urls = cluster.values().flatten();
    urls.any(|url| !seen.insert(url.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_of_the_initial_cluster_may_have_several_urls() {
        let cluster = parse_cluster("b=http://b:1,a=http://z:1,a=http://a:1,").unwrap();
        assert_eq!(texts(&cluster["a"]), ["http://a:1", "http://z:1"]);
        assert_eq!(cluster.len(), 2);
        assert!(parse_cluster("a").is_err());
    }
}
