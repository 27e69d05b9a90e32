//! Formats a `tracing` event as a JSON or console log line, in etcd's format.

use std::fmt::{self, Write as _};
use std::sync::LazyLock;

use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use tracing::Event;
use tracing::field::{Field, Visit};

/// The name of a special `tracing` field whose value is a JSON object. The object's properties are
/// logged as top-level fields.
const EXTRA_FIELDS: &str = "more";

/// Returns the current local time in etcd's log format: microsecond precision, with `Z` for UTC.
pub(super) fn timestamp() -> String {
    // As in Go, the zone is read once. Otherwise any thread that logs could wait for its file.
    static ZONE: LazyLock<TimeZone> = LazyLock::new(TimeZone::system);
    format_timestamp(&ZonedDateTime::new(Timestamp::now(), ZONE.clone()))
}

fn format_timestamp(time: &ZonedDateTime) -> String {
    let zone = if time.offset().seconds() == 0 {
        "Z".to_owned()
    } else {
        time.strftime("%z").to_string()
    };
    format!("{}{zone}", time.strftime("%Y-%m-%dT%H:%M:%S%.6f"))
}

/// A formatted log line, with the metadata that outputs need.
#[derive(Clone)]
pub(super) struct Line {
    /// The complete line, including the trailing newline.
    pub(super) text: String,
    /// The level name, as it appears in `text`.
    pub(super) level: &'static str,
    /// The source location, as `directory/file.rs:line`.
    pub(super) caller: String,
}

impl Line {
    pub(super) fn is_fatal(&self) -> bool {
        self.level == "fatal"
    }

    /// Formats a message from the logger itself, and appends the resulting log line to `self.text`.
    /// Besides the standard fields, the line has one field with the given `name` and `value`.
    /// `message` must not contain characters that need escaping, and `value` must be valid JSON.
    fn fill(
        mut self,
        time: impl fmt::Display,
        message: &str,
        (name, value): (&str, &str),
        console: bool,
    ) -> Self {
        let Self {
            text,
            level,
            caller,
        } = &mut self;
        let written = if console {
            writeln!(
                text,
                "{time}\t{level}\t{caller}\t{message}\t{{\"{name}\": {value}}}"
            )
        } else {
            writeln!(
                text,
                r#"{{"level":"{level}","ts":"{time}","caller":"{caller}","msg":"{message}","{name}":{value}}}"#
            )
        };
        written.expect("writing to a string cannot fail");
        self
    }
}

/// Returns an empty log line at level `fatal`. Its buffer is preallocated, so that
/// [`out_of_memory`] can fill it without allocating.
pub(super) fn spare() -> Line {
    Line {
        text: String::with_capacity(512),
        level: "fatal",
        caller: caller(file!(), line!()),
    }
}

/// Formats the out-of-memory message into the preallocated line `spare`, without allocating. The
/// time is UTC, because a time zone lookup may allocate.
pub(super) fn out_of_memory(spare: Line, console: bool) -> Line {
    let message = "out of memory: an allocation failed";
    let remedy = r#""raise the memory limit (ulimit -d, ulimit -v) or add memory""#;
    let time = Timestamp::now();
    spare.fill(
        format_args!("{time:.6}"),
        message,
        ("remedy", remedy),
        console,
    )
}

/// Returns a warning line that reports `count` dropped lines.
pub(super) fn dropped(count: u64, console: bool) -> Line {
    let message = "dropped log lines because this output was stalled or failing";
    let line = Line {
        level: "warn",
        ..spare()
    };
    line.fill(
        timestamp(),
        message,
        ("dropped-lines", &count.to_string()),
        console,
    )
}

/// Formats `event` as a console line if `console` is set, and as JSON otherwise.
pub(super) fn format(event: &Event<'_>, timestamp: &str, console: bool) -> Line {
    let mut fields = Fields {
        message: String::new(),
        fields: String::new(),
        console,
    };
    event.record(&mut fields);
    let metadata = event.metadata();
    let level = match *metadata.level() {
        _ if metadata.target() == super::FATAL => "fatal",
        tracing::Level::ERROR => "error",
        tracing::Level::WARN => "warn",
        tracing::Level::INFO => "info",
        tracing::Level::DEBUG | tracing::Level::TRACE => "debug",
    };
    let caller = caller(
        metadata.file().unwrap_or("unknown"),
        metadata.line().unwrap_or(0),
    );
    let text = if console {
        let tail = if fields.fields.is_empty() {
            String::new()
        } else {
            format!("\t{{{}}}", fields.fields)
        };
        format!("{timestamp}\t{level}\t{caller}\t{}{tail}\n", fields.message)
    } else {
        let tail = if fields.fields.is_empty() {
            String::new()
        } else {
            format!(",{}", fields.fields)
        };
        format!(
            "{{\"level\":\"{level}\",\"ts\":\"{timestamp}\",\"caller\":\"{caller}\",\"msg\":{}{tail}}}\n",
            quoted(&fields.message)
        )
    };
    Line {
        text,
        level,
        caller,
    }
}

/// Formats a source location as `directory/file.rs:line`, keeping only the last directory, as etcd
/// does.
fn caller(file: &str, line: u32) -> String {
    let start = file
        .rmatch_indices('/')
        .nth(1)
        .map_or(0, |(slash, _)| slash + 1);
    format!("{}:{line}", &file[start..])
}

fn quoted(text: &str) -> String {
    serde_json::to_string(text).expect("serializing a string cannot fail")
}

/// A `tracing` visitor that collects an event's message, and encodes the event's other fields as
/// JSON.
struct Fields {
    message: String,
    fields: String,
    console: bool,
}

impl Fields {
    /// Adds a field whose value is already encoded as JSON.
    fn add(&mut self, field: &Field, json: &str) {
        let (comma, colon) = if self.console {
            (", ", ": ")
        } else {
            (",", ":")
        };
        if !self.fields.is_empty() {
            self.fields.push_str(comma);
        }
        write!(self.fields, "{}{colon}{json}", quoted(field.name()))
            .expect("writing to a String cannot fail");
    }

    fn add_members(&mut self, members: &str) {
        if !members.is_empty() {
            let comma = if self.fields.is_empty() { "" } else { "," };
            write!(self.fields, "{comma}{members}").expect("writing to a String cannot fail");
        }
    }

    fn add_text(&mut self, field: &Field, text: &str) {
        if field.name() == "message" {
            text.clone_into(&mut self.message);
        } else {
            self.add(field, &quoted(text));
        }
    }
}

impl Visit for Fields {
    fn record_f64(&mut self, field: &Field, value: f64) {
        let json = if value.is_finite() {
            value.to_string()
        } else {
            quoted(&value.to_string())
        };
        self.add(field, &json);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, &value.to_string());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, &value.to_string());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, if value { "true" } else { "false" });
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        // `tracing` supports only static field names. Fields that are named at run time therefore
        // arrive together, as one JSON object in the field `EXTRA_FIELDS`.
        let object = value
            .strip_prefix('{')
            .and_then(|rest| rest.strip_suffix('}'));
        match object {
            Some(members) if field.name() == EXTRA_FIELDS => self.add_members(members),
            _ => self.add_text(field, value),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = format!("{value:?}");
        if field.name() != "message"
            && text.starts_with('[')
            && let Ok(items) = serde_json::from_str::<Vec<serde_json::Value>>(&text)
        {
            let items: Vec<_> = items.iter().map(ToString::to_string).collect();
            self.add(
                field,
                &format!("[{}]", items.join(if self.console { ", " } else { "," })),
            );
            return;
        }
        self.add_text(field, &text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_carry_microseconds_and_the_zone() {
        let utc: ZonedDateTime = "2026-08-20T14:13:15.123456789+00:00[UTC]".parse().unwrap();
        assert_eq!(format_timestamp(&utc), "2026-08-20T14:13:15.123456Z");
        let summer = utc.with_time_zone(TimeZone::fixed(jiff::tz::offset(1)));
        assert_eq!(format_timestamp(&summer), "2026-08-20T15:13:15.123456+0100");
    }

    #[test]
    fn a_caller_is_the_file_and_its_directory() {
        assert_eq!(caller("server/src/driver/mod.rs", 7), "driver/mod.rs:7");
        assert_eq!(caller("main.rs", 7), "main.rs:7");
        assert_eq!(caller("src/main.rs", 7), "src/main.rs:7");
    }
}
