//! Flow control for the data that the client sends (RFC 9113, section 5.2).

use std::collections::HashMap;

/// The size of a flow control window before any `SETTINGS` or `WINDOW_UPDATE` frame.
pub(super) const DEFAULT_WINDOW: u32 = 65_535;

/// The server's flow control windows, for the connection and for each stream.
pub(super) struct SendWindows {
    /// The number of bytes that the connection's window still allows.
    connection: i64,
    /// The server's `SETTINGS_INITIAL_WINDOW_SIZE`.
    initial: i64,
    /// Bytes sent minus window updates, for each stream that has sent data and will send more. A
    /// call with one small request never has an entry.
    used: HashMap<u32, i64>,
}

impl SendWindows {
    pub(super) fn new() -> Self {
        Self {
            connection: DEFAULT_WINDOW.into(),
            initial: DEFAULT_WINDOW.into(),
            used: HashMap::new(),
        }
    }

    pub(super) fn connection_bytes(&self) -> i64 {
        self.connection
    }

    /// Takes `bytes` from both windows, or returns `false` if either is too small. `is_last` means
    /// that the stream will send nothing more.
    pub(super) fn try_consume(&mut self, stream: u32, bytes: usize, is_last: bool) -> bool {
        let (bytes, used) = (bytes as i64, self.used.get(&stream).copied());
        let total = used.unwrap_or(0) + bytes;
        if bytes > self.connection || total > self.initial {
            return false;
        }
        self.connection -= bytes;
        if !is_last {
            self.used.insert(stream, total);
        } else if used.is_some() {
            self.used.remove(&stream);
        }
        true
    }

    /// Applies a `WINDOW_UPDATE` frame. Stream 0 is the connection.
    pub(super) fn on_update(&mut self, stream: u32, bytes: u32) {
        if stream == 0 {
            self.connection += i64::from(bytes);
        } else if let Some(used) = self.used.get_mut(&stream) {
            *used -= i64::from(bytes);
        }
    }

    /// Applies the payload of a `SETTINGS` frame.
    pub(super) fn on_settings(&mut self, payload: &[u8]) {
        for setting in payload.as_chunks::<6>().0 {
            // The identifier of `SETTINGS_INITIAL_WINDOW_SIZE` is 4.
            if let [0, 4, value @ ..] = *setting {
                self.initial = u32::from_be_bytes(value).into();
            }
        }
    }

    /// Forgets a closed stream, and returns whether it had more data to send.
    pub(super) fn close(&mut self, stream: u32) -> bool {
        !self.used.is_empty() && self.used.remove(&stream).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_window_follows_updates_and_settings() {
        let mut windows = SendWindows::new();
        windows.on_update(0, 1 << 20);
        assert!(windows.try_consume(1, 60_000, false));
        assert!(!windows.try_consume(1, 10_000, false));
        assert!(windows.try_consume(3, 10_000, true));
        windows.on_update(1, 5_000);
        assert!(windows.try_consume(1, 10_000, false));
        assert!(!windows.try_consume(1, 10_000, false));
        windows.on_settings(&[0, 3, 0, 0, 0, 1, 0, 4, 0, 2, 0, 0]);
        assert!(windows.try_consume(1, 10_000, true));
        assert!(windows.used.is_empty());
    }
}
