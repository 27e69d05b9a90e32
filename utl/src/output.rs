//! What answers look like, in each of etcdutl's forms.

use std::io::Write as _;

use quorate_etcd_cli::table::draw;

use crate::failure::{Exit, Failure};

/// etcdutl's forms of output that it can print anything in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Simple,
    Fields,
    Json,
    Table,
}

/// One column, field or JSON member of an answer.
pub(crate) struct Cell {
    /// The column's title in a table.
    pub(crate) column: &'static str,
    /// The name in `fields`.
    pub(crate) field: &'static str,
    /// The name in JSON.
    pub(crate) json: &'static str,
    /// The value for people.
    pub(crate) display: String,
    /// The value for programs, as JSON.
    pub(crate) value: String,
}

impl Format {
    /// `--write-out`. etcdutl takes `protobuf`, and then has nothing to print in it.
    pub(crate) fn parse(name: &str) -> Result<Self, Failure> {
        match name {
            "simple" => Ok(Self::Simple),
            "fields" => Ok(Self::Fields),
            "json" => Ok(Self::Json),
            "table" => Ok(Self::Table),
            "protobuf" => Err(Failure::new(
                Exit::BadFeature,
                "protobuf not supported as output format",
            )),
            _ => Err(Failure::new(Exit::BadFeature, "unsupported output format")),
        }
    }

    /// Prints one answer.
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

/// Writes to stdout. A closed pipe is no reason to fail.
pub(crate) fn write(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}
