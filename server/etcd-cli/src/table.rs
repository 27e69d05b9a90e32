//! Formats tables, and human-readable byte sizes like etcd's tools. A caller chooses the rows and
//! columns of a table, and gets it as aligned text, as Markdown or with borders.

/// A table with one line for each `Row`, built column by column.
pub struct Table<'a, Row> {
    rows: &'a [Row],
    columns: Vec<Column>,
}

struct Column {
    title: String,
    alignment: Alignment,
    /// The number of characters in the title or in the widest cell, whichever is more.
    width: usize,
    /// One cell per row.
    cells: Vec<String>,
}

#[derive(Clone, Copy)]
enum Alignment {
    Left,
    Right,
}

impl<'a, Row> Table<'a, Row> {
    /// Creates a table without columns.
    pub fn new(rows: &'a [Row]) -> Self {
        Self {
            rows,
            columns: Vec::new(),
        }
    }

    /// Adds a left-aligned column. `cell` returns its content for one row.
    pub fn left<T: ToString>(self, title: &str, cell: impl Fn(&'a Row) -> T) -> Self {
        self.column(title, Alignment::Left, cell)
    }

    /// Adds a right-aligned column, as for numbers. `cell` returns its content for one row.
    pub fn right<T: ToString>(self, title: &str, cell: impl Fn(&'a Row) -> T) -> Self {
        self.column(title, Alignment::Right, cell)
    }

    fn column<T: ToString>(
        mut self,
        title: &str,
        alignment: Alignment,
        cell: impl Fn(&'a Row) -> T,
    ) -> Self {
        let cells = Vec::from_iter(self.rows.iter().map(|row| cell(row).to_string()));
        let widths = cells.iter().map(|cell| cell.chars().count());
        self.columns.push(Column {
            title: title.to_owned(),
            alignment,
            width: widths.fold(title.chars().count(), usize::max),
            cells,
        });
        self
    }

    /// Formats the table as Markdown. The cells are not escaped.
    pub fn markdown(&self) -> String {
        let mut text = markdown_line(&self.titles()) + "\n";
        for column in &self.columns {
            text += match column.alignment {
                Alignment::Left => "|---",
                Alignment::Right => "|--:",
            };
        }
        text += "|\n";
        for index in 0..self.rows.len() {
            text += &self.markdown_row(index);
            text += "\n";
        }
        text
    }

    /// Formats one row, without a line break.
    pub fn markdown_row(&self, index: usize) -> String {
        markdown_line(&self.cells(index))
    }

    /// Formats the table for a terminal, with two spaces between columns.
    pub fn text(&self) -> String {
        let rows = (0..self.rows.len()).map(|index| self.cells(index));
        let lines = std::iter::once(self.titles()).chain(rows);
        lines
            .map(|cells| self.padded(&cells).join("  ").trim_end().to_owned() + "\n")
            .collect()
    }

    /// Formats the table with borders and centered titles.
    fn bordered(&self) -> String {
        let border = |left: &str, middle: &str, right: &str| {
            let parts = self.columns.iter().map(|it| "─".repeat(it.width + 2));
            format!("{left}{}{right}\n", Vec::from_iter(parts).join(middle))
        };
        let line = |cells: Vec<String>| format!("│ {} │\n", cells.join(" │ "));

        let centered = |Column { title, width, .. }: &Column| format!("{title:^width$}");
        let mut text = border("┌", "┬", "┐") + &line(self.columns.iter().map(centered).collect());
        if !self.rows.is_empty() {
            text += &border("├", "┼", "┤");
        }
        for index in 0..self.rows.len() {
            text += &line(self.padded(&self.cells(index)));
        }
        text + &border("└", "┴", "┘")
    }

    /// Pads each cell of one line to the width of its column.
    fn padded(&self, cells: &[&str]) -> Vec<String> {
        let pad = |(column, cell): (&Column, &&str)| {
            let width = column.width;
            match column.alignment {
                Alignment::Left => format!("{cell:<width$}"),
                Alignment::Right => format!("{cell:>width$}"),
            }
        };
        self.columns.iter().zip(cells).map(pad).collect()
    }

    fn titles(&self) -> Vec<&str> {
        self.columns.iter().map(|it| it.title.as_str()).collect()
    }

    fn cells(&self, index: usize) -> Vec<&str> {
        let columns = self.columns.iter();
        columns.map(|it| it.cells[index].as_str()).collect()
    }
}

fn markdown_line(cells: &[&str]) -> String {
    format!("| {} |", cells.join(" | "))
}

/// Renders a bordered table with right-aligned cells, like etcd's tools.
pub fn draw(columns: &[&str], rows: &[Vec<String>]) -> String {
    let mut table = Table::new(rows);
    for (index, title) in columns.iter().enumerate() {
        table = table.right(title, |row| &row[index]);
    }
    table.bordered()
}

/// Formats a byte count in SI units, such as `2.1 GB` or `25 kB`. A number below 10 gets one
/// decimal place, unless the unit is bytes.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let power = bytes.ilog(1000);
    let value = (bytes as f64 / 1000f64.powi(power.cast_signed()) * 10.0 + 0.5).floor() / 10.0;
    let unit = UNITS[power as usize];
    if value < 10.0 {
        format!("{value:.1} {unit}")
    } else {
        format!("{value:.0} {unit}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_rounded_as_etcds_tools_round_them() {
        for (bytes, text) in [
            (0, "0 B"),
            (20_480, "20 kB"),
            (24_576, "25 kB"),
            (28_672, "29 kB"),
            (2_147_483_648, "2.1 GB"),
            (999_999, "1000 kB"),
        ] {
            assert_eq!(size(bytes), text);
        }
    }

    #[test]
    fn headers_are_centered_and_cells_are_right_aligned() {
        let rows = [vec!["127.0.0.1:41361".into(), "2587454935".into()]];
        let expected = "\
┌─────────────────┬────────────┐
│    ENDPOINT     │    HASH    │
├─────────────────┼────────────┤
│ 127.0.0.1:41361 │ 2587454935 │
└─────────────────┴────────────┘
";
        assert_eq!(draw(&["ENDPOINT", "HASH"], &rows), expected);
        assert_eq!(draw(&["A"], &[]), "┌───┐\n│ A │\n└───┘\n");
    }

    fn example() -> Table<'static, (&'static str, u32)> {
        Table::new(&[("Quorate", 7), ("etcd", 1200)])
            .left("Server", |(server, _)| server)
            .right("µs", |(_, latency)| latency)
    }

    #[test]
    fn markdown_marks_the_alignment_of_each_column() {
        let expected = "| Server | µs |\n|---|--:|\n| Quorate | 7 |\n| etcd | 1200 |\n";
        assert_eq!(example().markdown(), expected);
    }

    #[test]
    fn text_pads_each_column_to_its_widest_cell() {
        let expected = "Server     µs\nQuorate     7\netcd     1200\n";
        assert_eq!(example().text(), expected);
    }
}
