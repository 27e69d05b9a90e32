//! Result tables. A benchmark chooses the rows and columns, and this module formats them as
//! Markdown or as aligned text.

/// A table with one line for each `Row`, built column by column.
pub(super) struct Table<'a, Row> {
    rows: &'a [Row],
    columns: Vec<Column>,
}

struct Column {
    title: String,
    alignment: Alignment,
    /// One cell per row.
    cells: Vec<String>,
}

#[derive(Clone, Copy)]
enum Alignment {
    Left,
    Right,
}

impl<'a, Row> Table<'a, Row> {
    pub(super) fn new(rows: &'a [Row]) -> Self {
        Self {
            rows,
            columns: Vec::new(),
        }
    }

    /// Adds a left-aligned column. `cell` returns its content for one row.
    pub(super) fn left<T: ToString>(self, title: &str, cell: impl Fn(&'a Row) -> T) -> Self {
        self.column(title, Alignment::Left, cell)
    }

    /// Adds a right-aligned column, as for numbers. `cell` returns its content for one row.
    pub(super) fn right<T: ToString>(self, title: &str, cell: impl Fn(&'a Row) -> T) -> Self {
        self.column(title, Alignment::Right, cell)
    }

    fn column<T: ToString>(
        mut self,
        title: &str,
        alignment: Alignment,
        cell: impl Fn(&'a Row) -> T,
    ) -> Self {
        self.columns.push(Column {
            title: title.to_owned(),
            alignment,
            cells: self.rows.iter().map(|row| cell(row).to_string()).collect(),
        });
        self
    }

    pub(super) fn markdown(&self) -> String {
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
    pub(super) fn markdown_row(&self, index: usize) -> String {
        markdown_line(&self.cells(index))
    }

    /// Formats the table for a terminal, with each column as wide as its widest cell.
    pub(super) fn text(&self) -> String {
        let mut text = self.text_line(&self.titles());
        for index in 0..self.rows.len() {
            text += &self.text_line(&self.cells(index));
        }
        text
    }

    fn text_line(&self, cells: &[&str]) -> String {
        let mut line = String::new();
        for (column, cell) in self.columns.iter().zip(cells) {
            let width = column.width();
            line += &match column.alignment {
                Alignment::Left => format!("  {cell:<width$}"),
                Alignment::Right => format!("  {cell:>width$}"),
            };
        }
        line + "\n"
    }

    fn titles(&self) -> Vec<&str> {
        self.columns.iter().map(|it| it.title.as_str()).collect()
    }

    fn cells(&self, index: usize) -> Vec<&str> {
        let columns = self.columns.iter();
        columns.map(|it| it.cells[index].as_str()).collect()
    }
}

impl Column {
    fn width(&self) -> usize {
        let widths = self.cells.iter().map(|cell| cell.chars().count());
        widths.fold(self.title.chars().count(), usize::max)
    }
}

fn markdown_line(cells: &[&str]) -> String {
    format!("| {} |", cells.join(" | "))
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let expected = "  Server     µs\n  Quorate     7\n  etcd     1200\n";
        assert_eq!(example().text(), expected);
    }
}
