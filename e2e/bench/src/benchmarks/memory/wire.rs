//! A minimal protobuf encoder, sufficient for building Kubernetes objects.

use prost::encoding::encode_varint;

/// A builder for an encoded protobuf message.
#[derive(Debug, Default)]
pub(super) struct Message(Vec<u8>);

impl Message {
    /// Appends a string or bytes field.
    pub(super) fn text(mut self, field: u32, text: impl AsRef<[u8]>) -> Self {
        let text = text.as_ref();
        encode_varint(u64::from(field << 3 | 2), &mut self.0);
        encode_varint(text.len() as u64, &mut self.0);
        self.0.extend_from_slice(text);
        self
    }

    /// Appends a varint field: an integer or a boolean.
    pub(super) fn number(mut self, field: u32, number: u64) -> Self {
        encode_varint(u64::from(field << 3), &mut self.0);
        encode_varint(number, &mut self.0);
        self
    }

    /// Appends a nested message.
    pub(super) fn message(self, field: u32, message: Self) -> Self {
        self.text(field, message.0)
    }

    /// Appends a repeated message field, with one element per item.
    pub(super) fn each<T>(
        self,
        field: u32,
        items: impl IntoIterator<Item = T>,
        message: impl Fn(T) -> Self,
    ) -> Self {
        items
            .into_iter()
            .fold(self, |all, item| all.message(field, message(item)))
    }

    /// Appends a `map<string, string>` field.
    pub(super) fn map<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        self,
        field: u32,
        entries: impl IntoIterator<Item = (K, V)>,
    ) -> Self {
        self.each(field, entries, |(key, value)| {
            Self::default().text(1, key).text(2, value)
        })
    }

    /// Returns the encoded message.
    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.0
    }
}
