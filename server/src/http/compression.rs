//! Compresses large HTTP responses with gzip. Metrics collectors request gzip on every scrape.

use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, HeaderMap, HeaderValue};
use http_body_util::Full;

use super::HttpResponse;

/// Sets `text` as the response body, compressed if the request accepts gzip.
pub(super) async fn set_body(
    mut response: HttpResponse,
    text: String,
    request_headers: &HeaderMap,
) -> HttpResponse {
    if !accepts_gzip(request_headers) {
        *response.body_mut() = Full::from(text);
        return response;
    }
    // Compress on a separate thread. Compression takes several milliseconds, and would otherwise
    // stall the IO thread's other connections.
    let compressed = tokio::task::spawn_blocking(move || gzip(text.as_bytes()));
    let compressed = compressed
        .await
        .expect("the compression task does not panic");
    *response.body_mut() = Full::from(compressed);
    let gzip = HeaderValue::from_static("gzip");
    response.headers_mut().insert(CONTENT_ENCODING, gzip);
    response
}

fn gzip(text: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    let written = encoder.write_all(text).and_then(|()| encoder.finish());
    written.expect("writing to a Vec cannot fail").into()
}

/// Returns whether `Accept-Encoding` lists `gzip` or `*` with a nonzero weight.
fn accepts_gzip(request_headers: &HeaderMap) -> bool {
    let lists = request_headers.get_all(ACCEPT_ENCODING).iter();
    let mut encodings = lists
        .filter_map(|list| list.to_str().ok())
        .flat_map(|list| list.split(','));
    encodings.any(|encoding| {
        let (name, weight) = encoding.split_once(';').unwrap_or((encoding, ""));
        let weight = weight.trim().strip_prefix("q=").unwrap_or("1");
        matches!(name.trim(), "gzip" | "*") && weight.parse().is_ok_and(|weight: f64| weight > 0.0)
    })
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn parses_accept_encoding() {
        for (list, expected) in [
            ("gzip", true),
            ("deflate, gzip;q=0.5", true),
            ("*", true),
            ("gzip;q=0, deflate", false),
            ("zstd", false),
            ("", false),
        ] {
            let mut request_headers = HeaderMap::new();
            request_headers.insert(ACCEPT_ENCODING, HeaderValue::from_static(list));
            assert_eq!(accepts_gzip(&request_headers), expected, "{list}");
        }
        assert!(!accepts_gzip(&HeaderMap::new()));
    }

    #[test]
    fn gzip_round_trips() {
        let text = "etcd_server_has_leader 1\n".repeat(1_000);
        let compressed = gzip(text.as_bytes());
        assert!(compressed.len() < text.len() / 10);
        let mut read = String::new();
        let mut decoder = flate2::read::GzDecoder::new(&compressed[..]);
        decoder.read_to_string(&mut read).unwrap();
        assert_eq!(read, text);
    }
}
