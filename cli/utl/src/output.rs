//! Prints command results in etcdutl's output formats.

use std::io::Write as _;

use quorate_etcd_cli::go::os_error;
use quorate_etcd_cli::table::draw;

use crate::failure::{Exit, Failure};

/// The `--write-out` formats that can be printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Simple,
    Fields,
    Json,
    Table,
}

/// One value of a command's result, with its label in each output format.
pub(crate) struct Cell {
    /// The column heading in the `table` format.
    pub(crate) column: &'static str,
    /// The field name in the `fields` format.
    pub(crate) field: &'static str,
    /// The key in the `json` format.
    pub(crate) json: &'static str,
    /// The human-readable value, for the `simple` and `table` formats.
    pub(crate) display: String,
    /// The JSON-encoded value, for the `json` and `fields` formats.
    pub(crate) value: String,
}

impl Cell {
    /// Creates a cell from its labels in the `table`, `fields` and `json` formats, and its value.
    /// `value.to_string()` must be valid JSON, so the caller must quote a string.
    pub(crate) fn new([column, field, json]: [&'static str; 3], value: impl ToString) -> Self {
        let value = value.to_string();
        Self {
            column,
            field,
            json,
            display: value.clone(),
            value,
        }
    }

    /// Replaces the human-readable form of the value.
    pub(crate) fn shown_as(self, display: String) -> Self {
        Self { display, ..self }
    }
}

impl Format {
    /// Parses `--write-out`. `protobuf` is rejected with its own error message, to match etcdutl,
    /// which recognizes that format name but cannot print any result in it.
    pub(crate) fn parse(name: &str) -> Result<Self, Failure> {
        match name {
            "simple" => Ok(Self::Simple),
            "fields" => Ok(Self::Fields),
            "json" => Ok(Self::Json),
            "table" => Ok(Self::Table),
            "protobuf" => Err(Failure::unsupported_format(name)),
            _ => Err(Failure::new(Exit::BadFeature, "unsupported output format")),
        }
    }

    /// Prints one result to stdout.
    pub(crate) fn print(self, cells: &[Cell]) {
        let text = match self {
            Self::Simple => {
                let display: Vec<_> = cells.iter().map(|cell| cell.display.as_str()).collect();
                display.join(", ") + "\n"
            }
            Self::Fields => cells
                .iter()
                .map(|cell| format!("\"{}\" : {}\n", cell.field, cell.value.trim_matches('"')))
                .collect(),
            Self::Json => {
                let members: Vec<_> = cells
                    .iter()
                    .map(|cell| format!("\"{}\":{}", cell.json, cell.value))
                    .collect();
                format!("{{{}}}\n", members.join(","))
            }
            Self::Table => {
                let columns: Vec<_> = cells.iter().map(|cell| cell.column).collect();
                let row = cells.iter().map(|cell| cell.display.clone()).collect();
                draw(&columns, &[row])
            }
        };
        write(&text);
    }
}

/// Writes to stdout, ignoring errors such as a closed pipe.
pub(crate) fn write(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}

/// Returns the failure of a command that stops once its output cannot be written.
pub(crate) fn write_error(error: std::io::Error) -> Failure {
    Failure::general(format!("cannot write to stdout: {}", os_error(&error)))
}
