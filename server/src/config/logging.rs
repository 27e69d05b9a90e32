//! Parses the logging flags: outputs, level, format and rotation.
//!
//! Like etcd, Quorate validates `--logger`, `--log-*` and `--enable-log-rotation` before all other
//! flags, in the same order and with the same messages. This module opens no files.

use std::path::PathBuf;

use quorate_daemon::log::{LogConfig, LogLevel, LogOutput, Rotation};
use serde_json::Value;

use super::ConfigError;
use super::settings::Settings;

const MEGABYTE: u64 = 1 << 20;
/// The file size at which the log is rotated if `maxsize` in `--log-rotation-config-json` is 0 or
/// absent.
const MEGABYTES_DEFAULT: u64 = 100;

/// If this path is among the outputs, all log output is discarded.
const DEV_NULL: &str = "/dev/null";
const JOURNAL: &str = "systemd/journal";

/// Parses and validates the logging flags.
pub(super) fn log_config(settings: &Settings) -> Result<LogConfig, ConfigError> {
    match settings.text("logger").as_str() {
        "zap" => {}
        "capnslog" => return Err("--logger=capnslog is removed in v3.5".into()),
        other => return Err(format!("unknown logger option {other:?}").into()),
    }
    let mut outputs = settings.list("log-outputs");
    if outputs.is_empty() {
        outputs.push("default".to_owned());
    }
    if outputs.len() > 1 && outputs.iter().any(|output| output == "default") {
        return Err("multi logoutput for \"default\" is not supported yet".into());
    }
    let rotation = if settings.bool("enable-log-rotation") {
        check_rotation_outputs(&outputs)?;
        Some(parse_rotation(&settings.text("log-rotation-config-json"))?)
    } else {
        None
    };
    if outputs.len() > 1 && outputs.iter().any(|output| output == JOURNAL) {
        let quoted: Vec<_> = outputs.iter().map(|output| format!("{output:?}")).collect();
        return Err(format!(
            "running with systemd/journal but other '--log-outputs' values ([{}]) are configured with 'default'; \
             override 'default' value with something else",
            quoted.join(" ")
        )
        .into());
    }
    Ok(LogConfig {
        level: parse_level(&settings.text("log-level"))?,
        console: is_console_format(&settings.text("log-format"))?,
        outputs: parse_outputs(outputs),
        rotation,
    })
}

fn parse_level(text: &str) -> Result<LogLevel, ConfigError> {
    Ok(match text.to_ascii_lowercase().as_str() {
        "debug" => LogLevel::Debug,
        "info" | "" => LogLevel::Info,
        "warn" => LogLevel::Warn,
        "error" => LogLevel::Error,
        "panic" | "dpanic" => LogLevel::Panic,
        "fatal" => LogLevel::Fatal,
        _ => return Err(format!("unrecognized level: {text:?}").into()),
    })
}

fn is_console_format(format: &str) -> Result<bool, ConfigError> {
    match format {
        "json" | "" => Ok(false),
        "console" => Ok(true),
        other => Err(format!("unknown log format: {other}, supported values json, console").into()),
    }
}

fn parse_outputs(outputs: Vec<String>) -> Vec<LogOutput> {
    if outputs.iter().any(|output| output == DEV_NULL) {
        return vec![LogOutput::File(PathBuf::from(DEV_NULL))];
    }
    let mut parsed = Vec::new();
    for output in outputs {
        let destination = match output.as_str() {
            "default" | "stderr" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            JOURNAL => LogOutput::Journal,
            path => LogOutput::File(PathBuf::from(path)),
        };
        // Skip duplicates, because a configuration file can list the same output twice.
        if !parsed.contains(&destination) {
            parsed.push(destination);
        }
    }
    parsed
}

/// Checks that `--log-outputs` is compatible with log rotation. A single output must be a file. If
/// there are several outputs, at most one of them can be a file.
fn check_rotation_outputs(outputs: &[String]) -> Result<(), ConfigError> {
    let files = outputs
        .iter()
        .filter(|output| !matches!(output.as_str(), "default" | "stderr" | "stdout"))
        .count();
    if files > 1 || (files == 0 && outputs.len() == 1) {
        return Err(
            "--log-outputs requires a single file path when --log-rotate-config-json is defined"
                .into(),
        );
    }
    Ok(())
}

/// Parses `--log-rotation-config-json`. Unknown keys, including `filename`, are ignored.
fn parse_rotation(text: &str) -> Result<Rotation, ConfigError> {
    let value: Value = serde_json::from_str(text)
        .map_err(|error| format!("improperly formatted log rotation config: {error}"))?;
    let keys = match value {
        Value::Object(keys) => keys,
        Value::Null => serde_json::Map::new(),
        other => {
            let kind = json_type_name(&other);
            return Err(format!(
                "invalid log rotation config: json: cannot unmarshal {kind} into Go value of type \
                     embed.logRotationConfig"
            )
            .into());
        }
    };
    let (mut megabytes, mut age_days, mut backups) = (0, 0, 0);
    let (mut local_time, mut compress) = (false, false);
    for (key, value) in &keys {
        match key.to_ascii_lowercase().as_str() {
            "maxsize" => megabytes = json_integer("maxsize", value)?,
            "maxage" => age_days = json_integer("maxage", value)?,
            "maxbackups" => backups = json_integer("maxbackups", value)?,
            "localtime" => local_time = json_bool("localtime", value)?,
            "compress" => compress = json_bool("compress", value)?,
            _ => {}
        }
    }
    // Reject a negative `maxsize`. etcd accepts it, and then logs nothing at all.
    let megabytes = u64::try_from(megabytes)
        .map_err(|_| "invalid log rotation config: maxsize must not be negative")?;
    let megabytes = if megabytes == 0 {
        MEGABYTES_DEFAULT
    } else {
        megabytes
    };
    Ok(Rotation {
        bytes_max: megabytes.saturating_mul(MEGABYTE),
        age_days_max: u64::try_from(age_days).unwrap_or(0),
        backups_max: usize::try_from(backups).unwrap_or(0),
        local_time,
        compress,
    })
}

fn json_integer(key: &str, value: &Value) -> Result<i64, ConfigError> {
    match value {
        Value::Null => Ok(0),
        Value::Number(number) => number
            .as_i64()
            .ok_or_else(|| type_mismatch(&format!("number {number}"), key, "int")),
        other => Err(type_mismatch(json_type_name(other), key, "int")),
    }
}

fn json_bool(key: &str, value: &Value) -> Result<bool, ConfigError> {
    match value {
        Value::Null => Ok(false),
        Value::Bool(on) => Ok(*on),
        other => Err(type_mismatch(json_type_name(other), key, "bool")),
    }
}

/// Formats a type error exactly as Go's `encoding/json` does, because tools match on that message.
fn type_mismatch(found: &str, key: &str, expected: &str) -> ConfigError {
    format!(
        "invalid log rotation config: json: cannot unmarshal {found} into Go struct field \
         logRotationConfig.Logger.{key} of type {expected}"
    )
    .into()
}

fn json_type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_rotation_keys_use_lumberjacks_defaults() {
        let default = Rotation {
            bytes_max: 100 << 20,
            age_days_max: 0,
            backups_max: 0,
            local_time: false,
            compress: false,
        };
        for text in [
            super::super::flags::find("log-rotation-config-json")
                .unwrap()
                .default,
            "{}",
            "null",
            r#"{"maxsize": null, "filename": "x", "nosuch": [1], "maxage": -1}"#,
        ] {
            assert_eq!(parse_rotation(text), Ok(default), "{text}");
        }
        let all =
            r#"{"MaxSize": 1, "maxage": 2, "maxbackups": 3, "localtime": true, "compress": true}"#;
        assert_eq!(
            parse_rotation(all),
            Ok(Rotation {
                bytes_max: 1 << 20,
                age_days_max: 2,
                backups_max: 3,
                local_time: true,
                compress: true,
            })
        );
    }

    #[test]
    fn invalid_rotation_config_produces_etcds_error_messages() {
        let error = |text: &str| parse_rotation(text).unwrap_err().0;
        let prefix = "invalid log rotation config: json: cannot unmarshal";
        for (key, value, found, expected) in [
            ("maxsize", "\"x\"", "string", "int"),
            ("maxage", "1.5", "number 1.5", "int"),
            ("maxbackups", "true", "bool", "int"),
            ("compress", "1", "number", "bool"),
        ] {
            let field = format!("Go struct field logRotationConfig.Logger.{key}");
            let message = format!("{prefix} {found} into {field} of type {expected}");
            assert_eq!(error(&format!("{{\"{key}\": {value}}}")), message);
        }
        let message = format!("{prefix} array into Go value of type embed.logRotationConfig");
        assert_eq!(error("[1]"), message);
        let message = "invalid log rotation config: maxsize must not be negative";
        assert_eq!(error(r#"{"maxsize": -1}"#), message);
        for text in ["", "maxsize=1", r#"{"maxsize": 1"#, r#"{"maxsize": 1}}"#] {
            let error = error(text);
            let (before, _) = error.split_once(": ").unwrap();
            assert_eq!(before, "improperly formatted log rotation config", "{text}");
        }
    }
}
