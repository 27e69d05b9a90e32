//! The console's static files, embedded in the binary. The scripts in `page/js` are compiled from
//! the TypeScript in `page/src`.

use hyper::Response;

use super::response::{Body, full_body, with_content_type};

macro_rules! scripts {
    ($($name:literal)*) => {
        &[$((concat!("js/", $name), "text/javascript", include_bytes!(concat!("page/js/", $name)))),*]
    };
}

/// A static file's URL path, content type and contents.
type Asset = (&'static str, &'static str, &'static [u8]);

const STATIC_FILES: &[Asset] = &[
    (
        "",
        "text/html; charset=utf-8",
        include_bytes!("page/index.html"),
    ),
    ("look.css", "text/css", include_bytes!("look.css")),
    (
        "console.css",
        "text/css",
        include_bytes!("page/console.css"),
    ),
    (
        "cluster.css",
        "text/css",
        include_bytes!("page/cluster.css"),
    ),
    ("icon.svg", "image/svg+xml", include_bytes!("page/icon.svg")),
    (
        "kubernetes.json",
        "application/json",
        include_bytes!("page/kubernetes.json"),
    ),
];

const SCRIPTS: &[Asset] = scripts! {
    "access.js"
    "api.js"
    "bytes.js"
    "change.js"
    "changes.js"
    "cluster.js"
    "consent.js"
    "deletion.js"
    "dialog.js"
    "diff.js"
    "dom.js"
    "download.js"
    "events.js"
    "exchange.js"
    "format.js"
    "history.js"
    "keys.js"
    "keyview.js"
    "kubernetes.js"
    "leases.js"
    "links.js"
    "live.js"
    "main.js"
    "maintenance.js"
    "members.js"
    "overview.js"
    "permit.js"
    "plot.js"
    "review.js"
    "revision.js"
    "search.js"
    "state.js"
    "status.js"
    "text.js"
    "timeline.js"
    "tree.js"
    "treeview.js"
    "usage.js"
    "value.js"
    "widgets.js"
};

/// Returns the response for the static file at `path`, if there is one.
pub(super) fn find(path: &str) -> Option<Response<Body>> {
    let mut assets = STATIC_FILES.iter().chain(SCRIPTS);
    let (_, content_type, content) = assets.find(|(name, ..)| *name == path)?;
    Some(with_content_type(content_type, full_body(*content)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_script_is_in_the_binary() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/src/console/page/js");
        let files = std::fs::read_dir(directory).unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string());
        let mut names: Vec<String> = names.map(|name| name.unwrap()).collect();
        names.sort();
        let built_in = SCRIPTS
            .iter()
            .map(|(path, ..)| path.trim_start_matches("js/"));
        assert!(built_in.eq(names.iter().map(String::as_str)), "{names:?}");
    }

    #[test]
    fn index_html_references_every_script() {
        let (.., html) = STATIC_FILES[0];
        let html = std::str::from_utf8(html).unwrap();
        for (path, ..) in SCRIPTS {
            // If `index.html` does not list a script, the browser fetches it only after parsing the
            // script that imports it, which slows down loading.
            assert!(html.contains(&format!("\"{path}\"")), "{path}");
        }
    }
}
