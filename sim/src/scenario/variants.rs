//! Variants: a scenario file lists values to compare, as `{ compare = [..] }` in place of any value.
//!
//! Variant N takes the Nth value of every list. The values are substituted in the parsed TOML, so
//! the rest of the parser never sees a list, and its errors point at the chosen value.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::source::{Parsed, Source};

const KEY: &str = "compare";

/// More rows would not fit in a table or a chart.
const VARIANTS_MAX: usize = 20;

/// One variant of a scenario file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Variant {
    /// The name that all variants of the file share.
    pub scenario: String,
    /// The chosen values, as in `election-timeout = 500`.
    pub label: String,
}

/// The result of substituting the values of one variant.
#[derive(Debug, Default)]
pub(super) struct Selection {
    /// The length of the lists, or `None` if the file has none.
    pub(super) count: Option<usize>,
    /// Each distinct setting that was chosen, as `key = value`.
    pub(super) settings: Vec<String>,
}

impl Selection {
    /// Replaces each list in `root` with its value at `index`, which must be 0 or below `count`.
    pub(super) fn apply(source: &Source<'_>, root: &mut DeTable<'_>, index: usize) -> Parsed<Self> {
        let mut selection = Self::default();
        selection.visit_table(source, root, index)?;
        Ok(selection)
    }

    fn visit_table(
        &mut self,
        source: &Source<'_>,
        table: &mut DeTable<'_>,
        index: usize,
    ) -> Parsed<()> {
        for (key, value) in table.iter_mut() {
            self.visit(source, key.get_ref(), value, index)?;
        }
        Ok(())
    }

    fn visit(
        &mut self,
        source: &Source<'_>,
        key: &str,
        value: &mut Spanned<DeValue<'_>>,
        index: usize,
    ) -> Parsed<()> {
        if let Some(values) = self.read_list(source, value)? {
            *value = values[index].clone();
            let text = source.text[value.span()].replace(['"', '\''], "");
            let words = Vec::from_iter(text.split_whitespace());
            let setting = format!("{key} = {}", words.join(" "));
            if !self.settings.contains(&setting) {
                self.settings.push(setting);
            }
            return Ok(());
        }
        match value.get_mut() {
            DeValue::Table(table) => self.visit_table(source, table, index),
            DeValue::Array(items) => {
                let mut items = items.iter_mut();
                items.try_for_each(|item| self.visit(source, key, item, index))
            }
            _ => Ok(()),
        }
    }

    /// Returns the values to compare, if `value` is such a list.
    fn read_list<'s>(
        &mut self,
        source: &Source<'_>,
        value: &Spanned<DeValue<'s>>,
    ) -> Parsed<Option<Vec<Spanned<DeValue<'s>>>>> {
        let DeValue::Table(table) = value.get_ref() else {
            return Ok(None);
        };
        let Some(list) = table.get(KEY).filter(|_| table.len() == 1) else {
            return Ok(None);
        };
        let values = list.get_ref().as_array().map_or(&[][..], |it| &it[..]);
        if !(1..=VARIANTS_MAX).contains(&values.len()) {
            let message = format!("`{KEY}` must be an array of 1 to {VARIANTS_MAX} values");
            return Err(source.error(list.span(), message));
        }
        let count = *self.count.get_or_insert(values.len());
        if values.len() != count {
            let message = format!(
                "this `{KEY}` list has {} values, but another has {count}: the lists of a file \
                 vary together, so give them the same length",
                values.len()
            );
            return Err(source.error(list.span(), message));
        }
        Ok(Some(values.to_vec()))
    }
}
