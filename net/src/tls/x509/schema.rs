//! Strict validation of the DER structure of certificates and revocation lists (RFC 5280).
//!
//! x509-parser treats a malformed optional field as absent, and ends some lists at their first
//! malformed entry. Either can drop a restriction, so input must match its schema before the
//! decoded values are trusted. The stricter x509-cert crate is no substitute: it rejects version 1
//! revocation lists, and certificates that etcd accepts, such as those with a UUID as a policy OID.

use Schema::{Any, Fields, List, NonEmpty, Optional, Value};

/// An ASN.1 type. Each `u8` is a DER tag.
#[derive(Debug)]
pub(super) enum Schema {
    /// Any single element.
    Any,
    /// An element with one of these tags. Nested elements are not inspected.
    Value(&'static [u8]),
    /// An element that contains exactly these fields.
    Fields(u8, &'static [Schema]),
    /// An element that contains any number of entries.
    List(u8, &'static Schema),
    NonEmpty(&'static Schema),
    Optional(&'static Schema),
}

const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const BOOLEAN_TAG: u8 = 0x01;
const INTEGER_TAG: u8 = 0x02;
const OID_TAG: u8 = 0x06;

const BOOLEAN: Schema = Value(&[BOOLEAN_TAG]);
const INTEGER: Schema = Value(&[INTEGER_TAG]);
const OID: Schema = Value(&[OID_TAG]);
const BITS: Schema = Value(&[0x03]);
const OCTETS: Schema = Value(&[0x04]);
const TIME: Schema = Value(&[0x17, 0x18]);

const ALGORITHM: Schema = Fields(SEQUENCE, &[OID, Optional(&Any)]);
/// UTF8String, NumericString, PrintableString, T61String, IA5String or BMPString.
const STRING: Schema = Value(&[0x0c, 0x12, 0x13, 0x14, 0x16, 0x1e]);
const ATTRIBUTE: Schema = Fields(SEQUENCE, &[OID, STRING]);
const NAME: Schema = List(SEQUENCE, &NonEmpty(&List(SET, &ATTRIBUTE)));
const EXTENSION: Schema = Fields(SEQUENCE, &[OID, Optional(&BOOLEAN), OCTETS]);
const EXTENSIONS: Schema = List(SEQUENCE, &EXTENSION);

pub(super) const CERTIFICATE: Schema = Fields(SEQUENCE, &[TBS_CERTIFICATE, ALGORITHM, BITS]);
const TBS_CERTIFICATE: Schema = Fields(
    SEQUENCE,
    &[
        Optional(&Fields(0xa0, &[INTEGER])), // version
        INTEGER,                             // serial number
        ALGORITHM,
        NAME, // issuer
        Fields(SEQUENCE, &[TIME, TIME]),
        NAME,                                 // subject
        Fields(SEQUENCE, &[ALGORITHM, BITS]), // public key
        Optional(&Value(&[0x81])),            // issuer's unique ID
        Optional(&Value(&[0x82])),            // subject's unique ID
        Optional(&Fields(0xa3, &[EXTENSIONS])),
    ],
);

pub(super) const CRL: Schema = Fields(SEQUENCE, &[TBS_CRL, ALGORITHM, BITS]);
const TBS_CRL: Schema = Fields(
    SEQUENCE,
    &[
        Optional(&INTEGER), // version
        ALGORITHM,
        NAME,
        TIME,
        Optional(&TIME),
        Optional(&List(SEQUENCE, &REVOKED)),
        Optional(&Fields(0xa0, &[EXTENSIONS])),
    ],
);
const REVOKED: Schema = Fields(SEQUENCE, &[INTEGER, TIME, Optional(&EXTENSIONS)]);

const GENERAL_NAME: Schema = Value(&[0xa0, 0x81, 0x82, 0xa3, 0xa4, 0xa5, 0x86, 0x87, 0x88]);
/// Optional integers with the implicit tags `[0]` and `[1]`.
const COUNT_0: Schema = Optional(&Value(&[0x80]));
const COUNT_1: Schema = Optional(&Value(&[0x81]));
const SUBTREE: Schema = Fields(SEQUENCE, &[GENERAL_NAME, COUNT_0, COUNT_1]);
const PERMITTED: Schema = Optional(&List(0xa0, &SUBTREE));
const EXCLUDED: Schema = Optional(&List(0xa1, &SUBTREE));
const DISTRIBUTION_POINT: Schema = Fields(
    SEQUENCE,
    &[
        Optional(&Fields(0xa0, &[List(0xa0, &GENERAL_NAME)])),
        Optional(&Value(&[0x81])), // reasons
        Optional(&Value(&[0xa2])), // issuer
    ],
);

/// Returns the schema of an extension that Go interprets. These extensions must be well-formed, and
/// any other extension must not be marked critical.
pub(super) fn extension(oid: &str) -> Option<Schema> {
    Some(match oid {
        // authority information access
        "1.3.6.1.5.5.7.1.1" => List(SEQUENCE, &Fields(SEQUENCE, &[OID, Any])),
        // subject key identifier
        "2.5.29.14" => OCTETS,
        // key usage
        "2.5.29.15" => BITS,
        // subject alternative name
        "2.5.29.17" => List(SEQUENCE, &GENERAL_NAME),
        // basic constraints
        "2.5.29.19" => Fields(SEQUENCE, &[Optional(&BOOLEAN), Optional(&INTEGER)]),
        // name constraints
        "2.5.29.30" => Fields(SEQUENCE, &[PERMITTED, EXCLUDED]),
        // CRL distribution points
        "2.5.29.31" => List(SEQUENCE, &DISTRIBUTION_POINT),
        // certificate policies
        "2.5.29.32" => List(SEQUENCE, &Fields(SEQUENCE, &[OID, Optional(&Any)])),
        // policy mappings
        "2.5.29.33" => List(SEQUENCE, &Fields(SEQUENCE, &[OID, OID])),
        // authority key identifier
        "2.5.29.35" => List(SEQUENCE, &Any),
        // policy constraints
        "2.5.29.36" => Fields(SEQUENCE, &[COUNT_0, COUNT_1]),
        // extended key usage
        "2.5.29.37" => List(SEQUENCE, &OID),
        // inhibit anyPolicy
        "2.5.29.54" => INTEGER,
        _ => return None,
    })
}

impl Schema {
    /// Returns whether `der` is exactly one value of this type.
    pub(super) fn matches(&self, der: &[u8]) -> bool {
        self.skip(der).is_some_and(<[u8]>::is_empty)
    }

    /// Returns the bytes after the value at the start of `der`, or `None` if it is malformed.
    pub(super) fn skip<'a>(&self, der: &'a [u8]) -> Option<&'a [u8]> {
        let Some((tag, mut contents, rest)) = split(der) else {
            return matches!(self, Optional(_)).then_some(der);
        };
        let is_valid = match *self {
            // A malformed optional field stays unread, so the enclosing element fails to match.
            Optional(inner) => return inner.skip(der).or(Some(der)),
            NonEmpty(inner) => !contents.is_empty() && inner.skip(der).is_some(),
            Any => true,
            Value(tags) => tags.contains(&tag) && is_canonical(tag, contents),
            Fields(expected, fields) => {
                for field in fields {
                    contents = field.skip(contents)?;
                }
                tag == expected && contents.is_empty()
            }
            List(expected, entry) => {
                while !contents.is_empty() {
                    contents = entry.skip(contents)?;
                }
                tag == expected
            }
        };
        is_valid.then_some(rest)
    }
}

/// Splits `der` into the first element's tag, its contents, and the remaining bytes.
pub(super) fn split(der: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&[tag, first], mut rest) = der.split_first_chunk()?;
    let mut length = usize::from(first);
    if first >= 0x80 {
        let digits = rest.split_off(..length - 0x80).filter(|it| it.len() <= 4)?;
        length = digits
            .iter()
            .fold(0, |sum, it| (sum << 8) | usize::from(*it));
        // DER requires the shortest encoding.
        if length < 0x80 || digits[0] == 0 {
            return None;
        }
    }
    let (contents, rest) = rest.split_at_checked(length)?;
    let is_multibyte_tag = tag & 0x1f == 0x1f;
    (!is_multibyte_tag).then_some((tag, contents, rest))
}

fn is_canonical(tag: u8, contents: &[u8]) -> bool {
    match tag {
        BOOLEAN_TAG => matches!(contents, [0 | 0xff]),
        INTEGER_TAG => !matches!(contents, [] | [0, 0..0x80, ..] | [0xff, 0x80..=0xff, ..]),
        OID_TAG => {
            let mut arcs = contents.split_inclusive(|byte| *byte < 0x80);
            matches!(contents, [.., 0..0x80]) && arcs.all(|arc| arc[0] != 0x80)
        }
        _ => true,
    }
}
