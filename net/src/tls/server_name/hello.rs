//! Changes the type of the `server_name` extension in a ClientHello (RFC 8446, section 4.1.2).

use std::borrow::Cow;

/// The limit on the records of a ClientHello whose name is hidden. Real ones have under 2 KiB.
pub(super) const BYTES_MAX: usize = 16_384;

const CHANGE_CIPHER_SPEC_RECORD: u8 = 20;
const HANDSHAKE_RECORD: u8 = 22;
const CLIENT_HELLO: u8 = 1;

const SERVER_NAME: [u8; 2] = [0, 0];
/// An extension type that IANA reserves for private use.
const HIDDEN_SERVER_NAME: [u8; 2] = [0xff, 0x5a];

/// The length of a ClientHello's `legacy_version` and `random`.
const VERSION_AND_RANDOM_BYTES: usize = 2 + 32;

/// Returns the ClientHello in `records` as one record, with its server name hidden. Returns `None`
/// unless the records hold exactly one complete ClientHello with a server name.
pub(super) fn hide_server_name(mut records: &[u8]) -> Option<Vec<u8>> {
    let mut message = Vec::new();
    while !records.is_empty() {
        let kind = records.split_off(..3)?[0];
        let payload = read_vector(&mut records, 2)?;
        match kind {
            HANDSHAKE_RECORD => message.extend_from_slice(payload),
            // TLS 1.3 clients send this record before their second hello. It has no meaning.
            CHANGE_CIPHER_SPEC_RECORD => {}
            _ => return None,
        }
    }
    if message.len() > BYTES_MAX || first_message(&message)?.len() != message.len() {
        return None;
    }
    let offset = find_extension(&message, SERVER_NAME)?;
    message[offset..][..2].copy_from_slice(&HIDDEN_SERVER_NAME);
    let length = (message.len() as u16).to_be_bytes();
    Some([&[HANDSHAKE_RECORD, 3, 1], &length[..], &message].concat())
}

/// Returns a sequence of handshake messages as the client sent them.
pub(in crate::tls) fn restore(messages: &[u8]) -> Cow<'_, [u8]> {
    let mut restored = Cow::Borrowed(messages);
    let mut start = 0;
    while let Some(message) = first_message(&messages[start..]) {
        if let Some(offset) = find_extension(message, HIDDEN_SERVER_NAME) {
            restored.to_mut()[start + offset..][..2].copy_from_slice(&SERVER_NAME);
        }
        start += message.len();
    }
    restored
}

fn first_message(messages: &[u8]) -> Option<&[u8]> {
    let body = read_vector(&mut messages.get(1..)?, 3)?;
    Some(&messages[..4 + body.len()])
}

/// Returns the offset of an extension's type in `message`, if that is a ClientHello.
fn find_extension(message: &[u8], wanted: [u8; 2]) -> Option<usize> {
    let [CLIENT_HELLO, _, _, _, body @ ..] = message else {
        return None;
    };
    let mut unread = body.get(VERSION_AND_RANDOM_BYTES..)?;
    let _session_id = read_vector(&mut unread, 1)?;
    let _cipher_suites = read_vector(&mut unread, 2)?;
    let _compression_methods = read_vector(&mut unread, 1)?;
    let _extensions_length = unread.split_off(..2)?;
    loop {
        let offset = message.len() - unread.len();
        if unread.split_off(..2)? == wanted {
            return Some(offset);
        }
        read_vector(&mut unread, 2)?;
    }
}

/// Reads bytes that follow their big-endian length.
fn read_vector<'a>(unread: &mut &'a [u8], length_bytes: usize) -> Option<&'a [u8]> {
    let digits = unread.split_off(..length_bytes)?.iter();
    let length = digits.fold(0, |length, digit| length << 8 | usize::from(*digit));
    unread.split_off(..length)
}

/// Checks that restoring a hidden server name yields the ClientHello in `input`, which is tried
/// both as records and as handshake messages.
///
/// # Panics
/// If that property is violated.
pub fn fuzz_client_hello(input: &[u8]) {
    assert_eq!(restore(input).len(), input.len());
    hide_server_name(input);
    let mut records = Vec::new();
    for fragment in input.chunks(100) {
        records.extend([HANDSHAKE_RECORD, 3, 1, 0, fragment.len() as u8]);
        records.extend(fragment);
    }
    if let Some(record) = hide_server_name(&records)
        && find_extension(input, HIDDEN_SERVER_NAME).is_none()
    {
        assert_ne!(&record[5..], input);
        assert_eq!(restore(&record[5..]), input);
    }
}
