//! The page: written in `page`, compiled to JavaScript there, and built into the binary.

use hyper::Response;

use super::response::{Body, full_body, with_content_type};

macro_rules! scripts {
    ($($name:literal)*) => {
        &[$((concat!("js/", $name), "text/javascript", include_bytes!(concat!("page/js/", $name)))),*]
    };
}

/// Path, type and content.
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
    "dialog.js"
    "diff.js"
    "dom.js"
    "exchange.js"
    "keys.js"
    "keyview.js"
    "kubernetes.js"
    "leases.js"
    "live.js"
    "main.js"
    "permit.js"
    "plot.js"
    "state.js"
    "text.js"
    "tree.js"
    "treeview.js"
    "value.js"
};

/// What lies at a path.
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
        let files = std::fs::read_dir(directory).expect("the scripts' folder");
        let names = files.map(|file| file.expect("a file").file_name().into_string());
        let mut names: Vec<String> = names.map(|name| name.expect("UTF-8")).collect();
        names.sort();
        let built_in = SCRIPTS
            .iter()
            .map(|(path, ..)| path.trim_start_matches("js/"));
        assert!(built_in.eq(names.iter().map(String::as_str)), "{names:?}");
    }

    #[test]
    fn index_html_references_every_script() {
        let (.., html) = STATIC_FILES[0];
        let html = std::str::from_utf8(html).expect("UTF-8");
        for (path, ..) in SCRIPTS {
            // One that only another script names is loaded later than it could be.
            assert!(html.contains(&format!("\"{path}\"")), "{path}");
        }
    }
}
