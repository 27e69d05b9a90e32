//! Presents the result of a seed as text, JSON, JUnit XML and an HTML report.

mod html;
pub(crate) mod json;
mod seed;
mod summary;

use std::path::Path;

use quorate_sim::scenario::chaos;
pub(crate) use quorate_sim_search::output::write_file;

pub(crate) use self::seed::{Report, no_requests, not_ready};
pub(crate) use self::summary::Summary;

impl Report {
    /// Writes the HTML report, the JSON result, the command's output and a scenario.
    pub(crate) fn save(&mut self, directory: &Path) -> Result<(), String> {
        let page = directory.join("report.html");
        self.page = Some(page.clone());
        let scenario = chaos::write("scenario", &self.needed_faults());
        write_file(&directory.join("scenario.toml"), &scenario)?;
        write_file(&directory.join("output.log"), &self.outcome.output)?;
        write_file(
            &directory.join("result.json"),
            &format!("{:#}\n", self.json()),
        )?;
        let written = html::write(self, &page, scenario);
        written.map_err(|error| format!("cannot write {}: {error}", page.display()))
    }
}
