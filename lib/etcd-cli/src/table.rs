//! Formats bordered tables and human-readable byte sizes like etcd's tools.

/// Renders a bordered table with centered column headers and right-aligned cells.
pub fn draw(columns: &[&str], rows: &[Vec<String>]) -> String {
    let width_of = |text: &str| text.chars().count();
    let widths: Vec<usize> = (0..columns.len())
        .map(|column| {
            let cells = rows.iter().map(|row| width_of(&row[column]));
            cells.max().unwrap_or(0).max(width_of(columns[column]))
        })
        .collect();
    let border = |left: &str, middle: &str, right: &str| {
        let parts: Vec<String> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        format!("{left}{}{right}\n", parts.join(middle))
    };
    let line = |cells: Vec<String>| format!("│ {} │\n", cells.join(" │ "));

    let headers = columns.iter().zip(&widths);
    let headers = headers.map(|(name, width)| format!("{name:^width$}"));
    let mut text = border("┌", "┬", "┐") + &line(headers.collect());
    if !rows.is_empty() {
        text += &border("├", "┼", "┤");
    }
    for row in rows {
        let cells = row.iter().zip(&widths);
        let cells = cells.map(|(cell, width)| format!("{cell:>width$}"));
        text += &line(cells.collect());
    }
    text + &border("└", "┴", "┘")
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
}
