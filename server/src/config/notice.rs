//! Log messages that are buffered while the configuration is parsed, before logging is initialized.

/// A non-fatal message about the configuration, to be logged later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// The log level.
    pub level: NoticeLevel,
    /// The log message.
    pub message: String,
    /// The structured log fields, as (key, value).
    pub fields: Vec<(&'static str, String)>,
}

/// The log level of a [`Notice`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoticeLevel {
    /// An informational message.
    Info,
    /// A warning about a probable misconfiguration.
    Warn,
    /// A security setting that has no effect.
    Error,
}

impl Notice {
    pub(super) fn info(message: &str) -> Self {
        Self {
            level: NoticeLevel::Info,
            message: message.to_owned(),
            fields: Vec::new(),
        }
    }

    pub(super) fn warn(message: &str) -> Self {
        Self {
            level: NoticeLevel::Warn,
            ..Self::info(message)
        }
    }

    /// Reports a security setting that has no effect.
    pub(super) fn unenforced(key: &str, reason: &str) -> Self {
        let notice = Self {
            level: NoticeLevel::Error,
            ..Self::info("a security setting has no effect")
        };
        notice.with("key", key).with("reason", reason)
    }

    /// Adds a structured log field.
    pub(super) fn with(mut self, key: &'static str, value: impl ToString) -> Self {
        self.fields.push((key, value.to_string()));
        self
    }
}
