//! Finds the end of a JSON value that arrives in chunks.
//!
//! serde_json cannot resume after incomplete input, and parsing from the start after every chunk
//! takes quadratic time. The scanner reads each byte once, and only tracks strings and nesting. It
//! never validates the JSON.

/// An incomplete request up to this size is parsed after every chunk, so that a syntax error is
/// detected at once. Nearly all watch and keep-alive requests are smaller.
const EAGER_BYTES_MAX: usize = 1024;

/// Decides when to parse a growing buffer. Each value needs a new scanner.
#[derive(Debug, Default)]
pub(super) struct Scanner {
    scanned_bytes: usize,
    /// The size of the buffer when it was last parsed.
    parsed_bytes: usize,
    /// The number of open objects and arrays.
    depth: usize,
    is_in_string: bool,
    /// Whether the previous byte was a backslash that starts an escape sequence.
    is_escaped: bool,
}

impl Scanner {
    /// Returns whether to parse `buffer`, which must extend the buffer of the previous call.
    ///
    /// Always returns `true` once the first value is complete. Also returns `true` whenever the
    /// buffer has doubled, which detects a syntax error in a value that never completes.
    pub(super) fn should_parse(&mut self, buffer: &[u8]) -> bool {
        let mut unscanned = buffer[self.scanned_bytes..].iter();
        let should_parse = unscanned.any(|byte| self.scan(*byte))
            || buffer.len() <= EAGER_BYTES_MAX
            || buffer.len() >= 2 * self.parsed_bytes;
        if should_parse {
            self.parsed_bytes = buffer.len();
        }
        should_parse
    }

    /// Consumes one byte, and returns whether the top-level value can end with it.
    fn scan(&mut self, byte: u8) -> bool {
        self.scanned_bytes += 1;
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'"' => self.is_in_string = !self.is_in_string,
            _ if self.is_in_string => self.is_escaped = byte == b'\\',
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth = self.depth.saturating_sub(1),
            b' ' | b'\t' | b'\r' | b'\n' => return false,
            _ => {}
        }
        self.depth == 0 && !self.is_in_string
    }
}
