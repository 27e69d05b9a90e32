//! Generates peer URLs from parts whose treatment by Go's `net/url` is known.

use quorate_core::state::member::url::{self, Url};

use crate::runtime::random::Stream;

/// A part of a URL as a user types it, and as Go formats it. `None` marks an invalid part.
type Part = (&'static str, Option<&'static str>);

const fn same(text: &'static str) -> Part {
    (text, Some(text))
}

const SCHEMES: &[Part] = &[
    same("http://"),
    same("https://"),
    ("HTTPS://", Some("https://")),
    ("ftp://", None),
    ("://", None),
    ("1a://", None),
];
const USERS: &[Part] = &[
    same(""),
    same("user:secret@"),
    ("%41@b@", Some("A%40b@")),
    ("a b@", None),
    ("%zz@", None),
];
const HOSTS: &[Part] = &[
    same("10.0.9.9:2380"),
    same("[::1]:2380"),
    same("[fe80::1%25eth0]:2380"),
    ("é:2380", Some("%C3%A9:2380")),
    same("%C3%A9:2380"),
    ("host", None),
    ("host:70000", None),
    ("::1:2380", None),
    ("a b:2380", None),
    ("a\tb:2380", None),
    ("%41:2380", None),
    ("a[::1]:2380", None),
    ("[::g]:2380", None),
    ("[10.0.9.9]:2380", None),
    ("[::1%25]:2380", None),
];
/// The query holds characters that Go's JSON encoder escapes in a checkpoint.
const SUFFIXES: &[Part] = &[
    same(""),
    same("?a=<b>&c\u{2028}\u{2029}d"),
    ("#a b", Some("#a%20b")),
    ("/path", None),
    ("#%zz", None),
];
const SOCKETS: &[Part] = &[
    same("unix://localhost:2380"),
    same("unix:socket"),
    ("unixs:///run/a b", Some("unixs:///run/a%20b")),
    ("unix:///%zz", None),
];

/// A peer URL, and the result that parsing it must give.
pub(super) struct PeerUrl {
    pub(super) text: String,
    /// The URL as Go formats it, or `None` if the URL is invalid.
    pub(super) canonical: Option<String>,
}

impl PeerUrl {
    /// Samples a URL with at most one invalid part, so that no error hides another.
    pub(super) fn sample(stream: &mut Stream) -> Self {
        let lists = match stream.chance(150_000) {
            true => &[SOCKETS][..],
            false => &[SCHEMES, USERS, HOSTS, SUFFIXES],
        };
        let unchecked = stream.below(lists.len() as u64) as usize;
        let (mut text, mut canonical) = (String::new(), Some(String::new()));
        for (position, list) in lists.iter().enumerate() {
            let allowed = list
                .iter()
                .filter(|it| it.1.is_some() || position == unchecked);
            let (typed, formatted) = **stream.pick(&allowed.collect::<Vec<_>>());
            text += typed;
            canonical = canonical.zip(formatted).map(|(start, part)| start + part);
        }
        Self { text, canonical }
    }

    /// Parses the URL as the server parses its flags, and describes any wrong result.
    pub(super) fn check(&self) -> Result<(), String> {
        let parsed = Url::parse_list(&format!("{0},{0}", self.text));
        let found = parsed.as_deref().ok().map(url::texts);
        if found != self.canonical.clone().map(|it| vec![it]) {
            return Err(format!("gave {parsed:?}, expected {:?}", self.canonical));
        }
        let (Ok([url]), Some(canonical)) = (parsed.as_deref(), &self.canonical) else {
            return Ok(());
        };
        // The address to dial is the canonical text without its escapes.
        let decoded = [("%25", "%"), ("%20", " "), ("%C3%A9", "é")]
            .iter()
            .fold(canonical.clone(), |text, (from, to)| text.replace(from, to));
        let is_tcp = canonical.starts_with("http");
        let rebuilt = || Url::parse(&Url::at(url.scheme, &url.host, url.port).to_string());
        let is_right = decoded.contains(&url.address())
            && url.scheme.is_tls() == canonical.contains("s://")
            && url.scheme.is_unix() != is_tcp
            && url.ip().is_some()
                == ["10.0.9.9", "[::1]"]
                    .iter()
                    .any(|it| canonical.contains(it))
            && (!is_tcp || url.address().ends_with(":2380"))
            && (!is_tcp || rebuilt().is_ok_and(|it| it.address() == url.address()));
        is_right
            .then_some(())
            .ok_or_else(|| format!("gave {url:?}"))
    }
}
