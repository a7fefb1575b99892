//! Lets tests keep the generated part of a page in `docs/` equal to the code.

use std::path::Path;

const BEGIN: &str = "<!-- generated -->\n";
const END: &str = "<!-- end of generated -->\n";

/// Asserts that the page at `path` has `expected` between its two markers. With the variable `UPDATE_DOCS`, writes it there.
pub(crate) fn check_page(path: &str, expected: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    let page = std::fs::read_to_string(&file).unwrap();
    let (before, rest) = page.split_once(BEGIN).unwrap();
    let (found, after) = rest.split_once(END).unwrap();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        return std::fs::write(file, [before, BEGIN, expected, END, after].concat()).unwrap();
    }
    assert!(found == expected, "{path} is outdated: run UPDATE_DOCS=1 cargo test -p raftmq --lib document");
}
